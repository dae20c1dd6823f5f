//! A server-speaks-first TCP service: sends a greeting on connect, then echoes each line.

use cli_core::failure::Outcome;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::args::Server;

use super::serve;

/// The prefix of the server's name in the greeting.
pub(super) const GREETING: &str = "220 ";
/// The client's error if the connection closes after the greeting.
pub(crate) const CLOSED_AFTER_GREETING: &str = "closed after the greeting";
/// Maximum line length in bytes.
const LINE_LIMIT: u64 = 64 << 10;

pub(super) async fn run(args: &Server) -> Outcome {
    let name = args.name.clone();
    serve(args, async move |stream: TcpStream| {
        // Client disconnects are not errors of the server.
        let _ignored = handle(stream, &name).await;
    })
    .await
}

async fn handle(mut stream: TcpStream, name: &str) -> std::io::Result<()> {
    stream
        .write_all(format!("{GREETING}{name}\r\n").as_bytes())
        .await?;
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader);
    let mut line = String::new();
    while (&mut reader).take(LINE_LIMIT).read_line(&mut line).await? > 0 {
        writer.write_all(line.as_bytes()).await?;
        line.clear();
    }
    writer.shutdown().await
}
