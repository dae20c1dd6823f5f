//! Rapid resets, slow clients and idle connections, in bounded numbers and on loopback.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::gateway::{EdgeClient, EdgeConnection, HttpVersion};
use maille_tests::mesh::HOST;
use maille_tests::{tier, wait};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::{interval, timeout};

use super::fixture::{Fixture, TIMEOUT};
use crate::resource_limits::{MANY_SOCKETS, report_memory};

const SLOW_HEAD: &str = "GET / HTTP/1.1\r\nhost: service.test\r\nx-slow: ";
const SLOW_BODY: &str = "POST / HTTP/1.1\r\nhost: service.test\r\ncontent-length: 1000000\r\n\r\nx";
/// The budget of a connection that has sent nothing: its task, and the state of a handshake.
const SILENT_KIB: u64 = 6;
/// The budget of a TLS connection: its session, its buffers, and a request in flight.
const TLS_KIB: u64 = 40;
/// Growth that does not depend on the number of connections: pools and allocator overhead.
const OVERHEAD_KIB: u64 = 8 * 1024;
/// Far above a response time on a busy machine, and far below the timeouts of the flood.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that new clients are served, and that the proxy has grown by at most `budget` KiB.
async fn check_bounded(
    fixture: &Fixture,
    flood: &str,
    [before, budget]: [u64; 2],
) -> anyhow::Result<()> {
    for version in [HttpVersion::Http1, HttpVersion::Http2] {
        let request = async {
            let mut connection = fixture.https.with_version(version).connect().await?;
            fixture.check(&mut connection, ["GET /", ""], 200).await
        };
        let response = timeout(RESPONSE_TIMEOUT, request).await;
        response.with_context(|| format!("{flood} block other clients"))??;
    }
    let during = fixture.proxy.resident_kib()?;
    report_memory(flood, before, during, during);
    ensure!(
        during <= before + budget + OVERHEAD_KIB,
        "with {flood}, the proxy grew from {before} to {during} KiB"
    );
    Ok(())
}

/// Waits until the server closes or resets a connection.
async fn await_close(mut stream: impl AsyncRead + Unpin, client: &str) -> anyhow::Result<()> {
    let closed = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    ensure!(closed.is_ok(), "the connection of {client} stays open");
    Ok(())
}

/// Encodes an HTTP/2 connection that opens streams and resets each at once (CVE-2023-44487).
fn rapid_resets(streams: u32) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let mut frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        bytes.extend([0, 0, payload.len() as u8, kind, flags]);
        bytes.extend(stream.to_be_bytes());
        bytes.extend(payload);
    };
    // HPACK for `GET`, `https`, `/` and a literal authority.
    let mut head = vec![0x82, 0x87, 0x84, 0x01, HOST.len() as u8];
    head.extend(HOST.bytes());
    // SETTINGS; then HEADERS with END_STREAM and END_HEADERS, and RST_STREAM with CANCEL.
    frame(4, 0, 0, &[]);
    for stream in (0..streams).map(|index| 2 * index + 1) {
        frame(1, 5, stream, &head);
        frame(3, 0, stream, &[0, 0, 0, 8]);
    }
    bytes
}

/// Sends frames, and waits until the gateway closes the connection.
async fn send_flood(client: &EdgeClient, frames: &[u8]) -> anyhow::Result<()> {
    let mut stream = client.open_tls().await?;
    // The gateway may close the connection before all frames are written.
    if stream.write_all(frames).await.is_ok() {
        stream.flush().await.ok();
    }
    await_close(stream, "a client that resets its streams").await
}

pub(super) async fn check_rapid_resets(fixture: &Fixture) -> anyhow::Result<()> {
    const CONNECTIONS: u64 = 20;
    const STREAMS: u32 = 10_000;
    let application = fixture.mesh.application("one");
    let (before, requests) = (fixture.proxy.resident_kib()?, application.requests());
    let client = fixture.https.with_version(HttpVersion::Http2);
    let frames = rapid_resets(STREAMS);
    let floods = try_join_all((0..CONNECTIONS).map(|_| send_flood(&client, &frames)));
    let floods = async { timeout(TIMEOUT, floods).await.context("a flood is stuck")? };
    let limits = [before, CONNECTIONS * 1024];
    tokio::try_join!(floods, check_bounded(fixture, "rapid resets", limits))?;
    check_bounded(fixture, "closed floods", limits).await?;
    let forwarded = application.requests() - requests;
    ensure!(
        forwarded <= CONNECTIONS * u64::from(STREAMS) / 10,
        "{forwarded} reset requests reached the application"
    );
    Ok(())
}

/// The connections of each flood stay open during the next, so that none reuses freed memory.
pub(super) async fn check_memory(fixture: &Fixture) -> anyhow::Result<()> {
    let patient = json!({"headerTimeout": "5m", "bodyTimeout": "5m", "idleTimeout": "5m"});
    fixture.set_parameters(patient).await?;
    let _sockets = MANY_SOCKETS.lock().await;
    let mut slow = Vec::new();
    for (flood, start) in [("slow headers", SLOW_HEAD), ("slow bodies", SLOW_BODY)] {
        let before = fixture.proxy.resident_kib()?;
        for _ in 0..200 {
            let mut stream = fixture.https.open_tls().await?;
            stream.write_all(start.as_bytes()).await?;
            stream.flush().await?;
            slow.push(stream);
        }
        check_bounded(fixture, flood, [before, 200 * TLS_KIB]).await?;
    }

    // Handshakes are slow in a debug build, so most idle connections usually send nothing.
    let (established, silent) = tier::short_or_full((200, 10_000), (10_000, 2_000));
    let (before, mut kept) = (fixture.proxy.resident_kib()?, Vec::new());
    for _ in 0..established {
        let mut connection = fixture.https.connect().await?;
        fixture.check(&mut connection, ["GET /", ""], 200).await?;
        kept.push(connection);
    }
    let limits = [before, established * TLS_KIB];
    check_bounded(fixture, "kept-alive connections", limits).await?;
    let (before, mut idle) = (fixture.proxy.resident_kib()?, Vec::new());
    for _ in 0..silent {
        idle.push(fixture.https.open_tcp().await?);
    }
    check_bounded(fixture, "silent connections", [before, silent * SILENT_KIB]).await?;
    // The gateway has kept the oldest idle connection.
    fixture.check(&mut kept[0], ["GET /", ""], 200).await?;
    Ok(())
}

/// Checks that the gateway disconnects each kind of slow client.
pub(super) async fn check_timeouts(fixture: &Fixture) -> anyhow::Result<()> {
    let strict = json!({"headerTimeout": "1s", "bodyTimeout": "1s", "idleTimeout": "1s"});
    fixture.set_parameters(strict).await?;
    let stall = async |client: &EdgeClient, start: &str| {
        let mut stream = client.open_tcp().await?;
        stream.write_all(start.as_bytes()).await?;
        await_close(stream, &format!("a client that sent {start:?}")).await
    };
    // A byte at a time must not extend the time for the headers.
    let trickle = async {
        let mut stream = fixture.http.open_tcp().await?;
        stream.write_all(SLOW_HEAD.as_bytes()).await?;
        let mut ticks = interval(Duration::from_millis(100));
        let writing = async {
            while stream.write_all(b"a").await.is_ok() {
                ticks.tick().await;
            }
        };
        let closed = timeout(TIMEOUT, writing).await;
        closed.context("a client that trickles its headers stays connected")
    };
    tokio::try_join!(
        stall(&fixture.https, ""),
        stall(&fixture.http, ""),
        stall(&fixture.http, SLOW_HEAD),
        stall(&fixture.http, SLOW_BODY),
        stall(&fixture.http, "GET / HTTP/1.1\r\nhost: a\r\n\r\n"),
        trickle,
    )?;
    Ok(())
}

/// Opens a connection from 127.0.0.`host`, and fails unless it serves a request.
async fn connect_from(fixture: &Fixture, host: u8) -> anyhow::Result<EdgeConnection> {
    let client = EdgeClient {
        source: Some(IpAddr::from([127, 0, 0, host])),
        ..fixture.http.clone()
    };
    let mut connection = client.connect().await?;
    fixture.check(&mut connection, ["GET /", ""], 200).await?;
    Ok(connection)
}

pub(super) async fn check_connection_limits(fixture: &Fixture) -> anyhow::Result<()> {
    let limits = json!({"maxConnections": 3, "maxConnectionsPerClient": 2});
    fixture.set_parameters(limits).await?;
    // The gateway may still be closing the connections of the other checks.
    let await_admitted = async |host: u8| {
        let connect = async || connect_from(fixture, host).await;
        wait::until("the connection is admitted", TIMEOUT, connect).await
    };
    let mut open = vec![await_admitted(2).await?, await_admitted(2).await?];
    let excess = connect_from(fixture, 2).await;
    ensure!(excess.is_err(), "a client exceeded its limit");
    open.push(await_admitted(3).await?);
    let excess = connect_from(fixture, 4).await;
    ensure!(excess.is_err(), "the clients exceeded the total limit");
    open.swap_remove(0);
    await_admitted(2).await.map(drop)
}
