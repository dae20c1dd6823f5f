//! Neither a reset nor a half-close loses bytes that were sent, however slowly they travel.

use std::ffi::c_int;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::hosts::Host;
use maille_tests::wait;
use rustix::ioctl::{Getter, Opcode, ioctl};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::application::{Client, Direction, ENDLESS, Pipe, Protocol, Stream};
use crate::testbed::{Entry, Setup, test_entries};
use crate::{KIB, TIMEOUT};

/// The bytes before a reset. The slow reader and the slow link need several seconds for them.
const SIZE: usize = 500 * KIB;
/// The bytes that a receiver reads between two pauses.
const STEP: usize = 10 * KIB;

test_entries!(
    a_slow_reader_gets_the_bytes_before_a_reset,
    check_slow_reader()
);

async fn check_slow_reader(entry: Entry) -> anyhow::Result<()> {
    const PAUSE: Duration = Duration::from_millis(100);
    let testbed = Setup::new(entry).start().await?;
    let checks = Direction::BOTH.map(|direction| check_reset(&testbed.client, direction, PAUSE));
    try_join_all(checks).await.map(drop)
}

test_entries!(a_slow_link_delivers_the_bytes_before_a_reset, on_hosts check_slow_link());

async fn check_slow_link(entry: Entry) -> anyhow::Result<()> {
    let (testbed, [_client, server]) = Setup::new(entry).start_on_hosts().await?;
    limit_rate(&server, "500kbit").await?;
    check_reset(&testbed.client, Direction::Download, Duration::ZERO).await
}

/// Resets a connection once TCP has acknowledged all its bytes, and checks that they arrive.
async fn check_reset(client: &Client, direction: Direction, pause: Duration) -> anyhow::Result<()> {
    let Stream { upload, download } = client.open(Protocol::Tcp, [SIZE; 2]).await?;
    let (
        Pipe {
            mut sender,
            mut receiver,
        },
        reverse,
    ) = match direction {
        Direction::Upload => (upload, download),
        Direction::Download => (download, upload),
    };
    // This is the other half of the sender's socket, which would keep it open.
    drop(reverse.receiver);
    let send = async {
        sender.send_to(SIZE).await?;
        let socket = sender.into_socket().await?;
        wait::until("all bytes are acknowledged", TIMEOUT, async || {
            let count = unacknowledged_bytes(socket.as_ref());
            wait::ensure(count == Ok(0), format!("{count:?}"))
        })
        .await?;
        socket.as_ref().set_zero_linger()?;
        // Dropping it would send a FIN first.
        socket.forget();
        anyhow::Ok(())
    };
    let receive = async {
        for position in (0..=SIZE).step_by(STEP) {
            receiver.receive_to(position).await?;
            sleep(pause).await;
        }
        ensure!(
            receiver.finish().await.is_err(),
            "the reset became a clean end"
        );
        Ok(())
    };
    let both = async { tokio::try_join!(send, receive).map(drop) };
    client
        .progress
        .unless_blocked(both)
        .await
        .with_context(|| format!("{direction:?}"))
}

test_entries!(a_head_precedes_its_reset_on_a_full_link, on_hosts check_head());

async fn check_head(entry: Entry) -> anyhow::Result<()> {
    /// A single head may find the socket writable by chance.
    const REQUESTS: usize = 8;
    let (testbed, [_client, server]) = Setup::new(entry).start_on_hosts().await?;
    let client = &testbed.client;
    limit_rate(&server, "10mbit").await?;
    // Requests that open before the download share its connection.
    let requests = (0..REQUESTS).map(|_| client.open(Protocol::Http1, [0, 1]));
    let requests = try_join_all(requests).await?;
    let mut bulk = client
        .open_endless(Protocol::Http1, Direction::Download)
        .await?;
    let Pipe { sender, receiver } = &mut bulk.download;

    let break_off = async {
        for Stream {
            upload: _upload,
            mut download,
        } in requests
        {
            drop(download.sender.into_socket().await?);
            download.receiver.receive_head().await?;
            ensure!(
                download.receiver.finish().await.is_err(),
                "the body is complete"
            );
        }
        Ok(())
    };
    let receive = async {
        receiver.receive_to(SIZE).await?;
        tokio::select! {
            result = receiver.receive_to(ENDLESS) => result.context("the download"),
            result = break_off => result,
        }
    };
    tokio::select! {
        result = sender.send_to(ENDLESS) => result.context("the download"),
        result = timeout(TIMEOUT, receive) => result?,
    }
}

test_entries!(
    an_upload_outlasts_the_servers_half_close,
    check_half_close()
);

async fn check_half_close(entry: Entry) -> anyhow::Result<()> {
    let testbed = Setup::new(entry).start().await?;
    let client = &testbed.client;
    for protocol in Protocol::ALL
        .into_iter()
        .filter(|protocol| protocol.is_duplex())
    {
        let mut stream = client.open(protocol, [SIZE, 1]).await?;
        let finished = client.progress.unless_blocked(async {
            stream.download.finish().await?;
            stream.upload.finish().await
        });
        finished.await.with_context(|| format!("{protocol:?}"))?;
    }
    Ok(())
}

/// Limits the rate at which a host sends. Small socket buffers keep the queue in its proxy.
async fn limit_rate(host: &Host, rate: &str) -> anyhow::Result<()> {
    let script = format!(
        "echo 4096 16384 65536 > /proc/sys/net/ipv4/tcp_wmem
        tc qdisc add dev eth0 root tbf rate {rate} burst 16k latency 100ms"
    );
    host.shell(&script).await.map(drop)
}

#[allow(unsafe_code, reason = "the call has no safe wrapper")]
fn unacknowledged_bytes(socket: &TcpStream) -> rustix::io::Result<c_int> {
    const SIOCOUTQ: Opcode = 0x5411;
    // SAFETY: the kernel writes one `int`.
    unsafe { ioctl(socket, Getter::<SIOCOUTQ, c_int>::new()) }
}
