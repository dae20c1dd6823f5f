//! Resource limits of a proxy: metric cardinality, slow peers, on-demand names and idle
//! connections. Each test prints the proxy's memory before, during and after.

mod idle;
mod names;
mod peers;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use maille_tests::mesh::{Mesh, await_ok, send_line};
use maille_tests::tier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// A metric family folds labels into `other` at 1,000 series, and a histogram series has 14 lines.
const MAX_METRIC_LINES: usize = 20_000;

/// Held by a test that opens 10,000 sockets. Two at once could exceed the limit on open files.
pub(crate) static MANY_SOCKETS: Mutex<()> = Mutex::const_new(());

pub(crate) fn report_memory(scenario: &str, before: u64, during: u64, after: u64) {
    eprintln!(
        "proxy memory with {scenario}: before {before} KiB, during {during} KiB, after {after} KiB"
    );
}

/// Sends `count` requests on one connection, each with a distinct path and host.
async fn send_distinct(listen: SocketAddr, worker: usize, count: usize) -> anyhow::Result<()> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(TcpStream::connect(listen).await?))
            .await?;
    let driver = tokio::spawn(connection);
    for number in 0..count {
        sender.ready().await?;
        let request = Request::get(format!("/path-{worker}-{number}"))
            .header("host", format!("host-{worker}-{number}.test"));
        let response = sender
            .send_request(request.body(Full::<Bytes>::default())?)
            .await?;
        ensure!(response.status() == 200, "{}", response.status());
        response.into_body().collect().await?;
    }
    driver.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn distinct_paths_and_hosts_create_no_metric_series() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("many-paths", "one").await?;
    send_distinct(listen, 99, 200).await?;
    let lines = async |mesh: &Mesh| {
        let (caller, server) = (
            mesh.caller.metrics().await?,
            mesh.servers["one"].sidecar.metrics().await?,
        );
        Ok::<_, anyhow::Error>([caller.lines().count(), server.lines().count()])
    };
    let (few, before) = (lines(&mesh).await?, mesh.caller.resident_kib()?);
    let paths = tier::short_or_full(20_000, 100_000);
    let mut workers = JoinSet::new();
    for worker in 0..32 {
        workers.spawn(send_distinct(listen, worker, paths / 32));
    }
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    let (many, after) = (lines(&mesh).await?, mesh.caller.resident_kib()?);
    report_memory(&format!("{paths} paths and hosts"), before, after, after);
    for (few, many) in few.iter().zip(many) {
        ensure!(
            many <= few + 50 && many < MAX_METRIC_LINES,
            "{few} lines of metrics became {many}"
        );
    }
    ensure!(
        after < before + 16 * 1024,
        "the proxy grew from {before} to {after} KiB"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_readers_and_writers_block_no_one_and_use_little_memory() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("slow", "one").await?;
    let before = mesh.caller.resident_kib()?;
    let mut streams = Vec::new();
    for number in 0..200 {
        let mut stream = TcpStream::connect(listen).await?;
        // Writers that stall within the request line, the headers or the body.
        let partial = match number % 3 {
            0 => "GET / HT".to_owned(),
            1 => "GET / HTTP/1.1\r\nhost: a\r\nx-slow: ".to_owned(),
            _ => "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1000000\r\n\r\nx".to_owned(),
        };
        stream.write_all(partial.as_bytes()).await?;
        streams.push(stream);
    }
    // Clients that never read. Each response echoes a 1 MiB body.
    let body = vec![b'a'; 1 << 20];
    for _ in 0..100 {
        let mut stream = TcpStream::connect(listen).await?;
        stream
            .write_all(
                format!(
                    "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n",
                    body.len()
                )
                .as_bytes(),
            )
            .await?;
        stream.write_all(&body).await?;
        streams.push(stream);
    }
    for _ in 0..50 {
        let response = tokio::time::timeout(Duration::from_secs(5), send_line(listen, "GET /"))
            .await
            .context("other requests are blocked")??;
        ensure!(
            response.status == 200,
            "{} {}",
            response.status,
            response.body
        );
    }
    let during = mesh.caller.resident_kib()?;
    // A client that finally reads still gets its response.
    let mut late = streams.pop().context("no connection is open")?;
    let mut first = [0; 15];
    late.read_exact(&mut first).await?;
    ensure!(
        &first == b"HTTP/1.1 200 OK",
        "{}",
        String::from_utf8_lossy(&first)
    );
    drop((late, streams));
    await_ok(listen).await?;
    let after = mesh.caller.resident_kib()?;
    report_memory("200 slow writers, 100 slow readers", before, during, after);
    // Buffering all responses would take 100 MiB. HTTP/2 windows and buffers need a fraction of
    // that.
    ensure!(
        during < before + 60 * 1024,
        "the proxy grew from {before} to {during} KiB"
    );
    Ok(())
}
