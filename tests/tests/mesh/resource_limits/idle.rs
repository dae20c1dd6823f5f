//! Idle connections: the memory that each uses, and its release when they close.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, await_ok, send_line};
use maille_tests::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{MANY_SOCKETS, report_memory};

/// The budget of a connection that has sent nothing: its socket and a 2 KiB task.
const UNUSED_KIB: u64 = 5;
/// The budget after one request: two 8 KiB HTTP/1 buffers and space for the next request.
const KEEP_ALIVE_KIB: u64 = 40;
/// Freed memory is released within seconds, but the machine may be busy.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Memory retained after load: pools, metrics and allocator overhead.
const RETAINED_KIB: u64 = 8 * 1024;

/// Counts the proxy's open file descriptors, including its sockets.
fn open_fds(mesh: &Mesh) -> anyhow::Result<usize> {
    let pid = mesh.caller.pid()?;
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Sends one request and reads only the status line of the response.
async fn request_once(stream: &mut TcpStream) -> anyhow::Result<()> {
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await?;
    let mut first = [0; 15];
    tokio::time::timeout(Duration::from_secs(20), stream.read_exact(&mut first)).await??;
    ensure!(&first == b"HTTP/1.1 200 OK", "{}", first.escape_ascii());
    Ok(())
}

/// Opens and then closes `count` idle connections, and checks their memory use and its release.
async fn check_idle_cost(
    mesh: &Mesh,
    listen: SocketAddr,
    count: usize,
    send_request: bool,
    max_kib_each: u64,
) -> anyhow::Result<()> {
    let before = mesh.caller.resident_kib()?;
    let mut idle = Vec::with_capacity(count);
    for number in 0..count {
        let mut stream = TcpStream::connect(listen)
            .await
            .with_context(|| format!("connection {number}"))?;
        if send_request {
            request_once(&mut stream).await?;
        }
        idle.push(stream);
    }
    // A response on the last connection shows that all have been accepted.
    if !send_request {
        request_once(idle.last_mut().context("no connection is open")?).await?;
    }
    let during = mesh.caller.resident_kib()?;
    await_ok(listen).await?;
    drop(idle);
    let closed = wait::until(
        "the proxy closes the connections",
        RELEASE_TIMEOUT,
        async || {
            // The allocator releases free memory only when it allocates, so keep some traffic
            // going.
            for _ in 0..20 {
                send_line(listen, "GET /").await?;
            }
            let (open, after) = (open_fds(mesh)?, mesh.caller.resident_kib()?);
            ensure!(
                open < 400 && after < before + RETAINED_KIB,
                "{open} descriptors are open, {after} KiB are resident, {before} before"
            );
            Ok::<_, anyhow::Error>(after)
        },
    );
    let after = closed.await;
    let kind = if send_request { "kept-alive" } else { "silent" };
    let last = mesh.caller.resident_kib()?;
    report_memory(&format!("{count} {kind} connections"), before, during, last);
    after?;
    ensure!(
        during < before + max_kib_each * count as u64 + 4 * 1024,
        "the proxy grew from {before} to {during} KiB"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_use_little_memory_and_release_it() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("idle", "one").await?;
    let _sockets = MANY_SOCKETS.lock().await;
    check_idle_cost(&mesh, listen, 10_000, false, UNUSED_KIB).await?;
    check_idle_cost(&mesh, listen, 2_000, true, KEEP_ALIVE_KIB).await
}
