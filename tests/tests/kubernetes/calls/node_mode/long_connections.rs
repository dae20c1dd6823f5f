//! A WebSocket and a database's connection from `web` to `db`, which echoes on both.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::kubernetes::listen_in;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::shop::Shop;

/// The only permissive port, whose connections outlast an enrolment.
pub(super) const PORT: u16 = 7000;
const UPGRADE: &[u8] =
    b"GET /chat HTTP/1.1\r\nhost: db\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
const UPGRADED: &[u8] =
    b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
/// PostgreSQL's `SSLRequest`.
const MESSAGE: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

pub(super) struct LongConnections([TcpStream; 2]);

/// Starts the server, and returns its address.
pub(super) async fn serve(shop: &Shop<'_>) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::from_std(listen_in(shop.process("db")?, PORT)?)?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(echo(stream));
        }
    });
    shop.address("db", PORT).await
}

async fn echo(mut stream: TcpStream) -> std::io::Result<u64> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first == *b"G" {
        read_head(&mut stream).await?;
        stream.write_all(UPGRADED).await?;
    }
    let (mut reader, mut writer) = stream.split();
    tokio::io::copy(&mut reader, &mut writer).await
}

async fn read_head(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    Ok(head)
}

impl LongConnections {
    pub(super) async fn open(shop: &Shop<'_>, server: SocketAddr) -> anyhow::Result<Self> {
        let mut websocket = shop.connect_from("web", server)?;
        websocket.write_all(UPGRADE).await?;
        let head = read_head(&mut websocket).await?;
        ensure!(
            head.starts_with(b"HTTP/1.1 101"),
            "{}",
            String::from_utf8_lossy(&head)
        );
        let mut connections = Self([websocket, shop.connect_from("web", server)?]);
        connections.exchange().await?;
        Ok(connections)
    }

    /// Fails unless both are still open.
    pub(super) async fn exchange(&mut self) -> anyhow::Result<()> {
        for stream in &mut self.0 {
            let mut echoed = [0; MESSAGE.len()];
            stream.write_all(&MESSAGE).await?;
            timeout(Duration::from_secs(10), stream.read_exact(&mut echoed)).await??;
            ensure!(echoed == MESSAGE);
        }
        Ok(())
    }
}
