//! Tests of a network that pauses, and a server that hangs.
#![allow(clippy::unwrap_used)]

use super::http2::grpc_request;
use crate::pair::{ProxyPair, endpoint};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server, get};
use proxy_core::testing::skip_unless_root;
use proxy_rules::snapshot::{Balancing, Protocol};
use proxy_wire::testing::frames::{self, HEADERS, SETTINGS, frame};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::io::Read;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longer than it takes to detect an unresponsive peer.
const PAUSE: Duration = Duration::from_secs(8);
/// TCP's retransmission timeout doubles during a pause.
const RECOVERY: Duration = Duration::from_secs(60);
const POST: &str = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

/// Moves the thread of this test into a new network namespace.
fn isolate() {
    let mut holder = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && echo && cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let namespace = std::fs::File::open(format!("/proc/{}/ns/net", holder.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    holder.wait().unwrap();
}

/// Adds (`-A`) or deletes (`-D`) the rules that drop the packets between the sidecars.
fn drop_packets(pair: &ProxyPair, action: &str) {
    for direction in ["--dport", "--sport"] {
        let port = pair.mesh.port().to_string();
        let rule = [action, "INPUT", "-p", "tcp", direction, &port, "-j", "DROP"];
        assert!(
            Command::new("iptables")
                .args(rule)
                .status()
                .unwrap()
                .success()
        );
    }
}

async fn tcp_echo_pair() -> ProxyPair {
    let echo = apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    });
    ProxyPair::new(echo, Protocol::Tcp).await
}

#[tokio::test]
async fn established_connections_survive_a_network_pause() {
    if skip_unless_root() {
        return;
    }
    isolate();
    let pair = tcp_echo_pair().await;
    let mut busy = TcpStream::connect(pair.listen).await.unwrap();
    let mut idle = TcpStream::connect(pair.listen).await.unwrap();
    for stream in [&mut busy, &mut idle] {
        stream.write_u8(1).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
    }
    drop_packets(&pair, "-A");
    busy.write_u8(2).await.unwrap();
    let during = timeout(PAUSE, busy.read_u8()).await;
    assert!(during.is_err(), "{during:?}");
    drop_packets(&pair, "-D");
    idle.write_u8(2).await.unwrap();
    for stream in [&mut busy, &mut idle] {
        assert_eq!(
            timeout(RECOVERY, stream.read_u8()).await.unwrap().unwrap(),
            2
        );
    }
}

#[tokio::test]
async fn a_connection_to_a_withdrawn_endpoint_closes_once_that_is_silent() {
    if skip_unless_root() {
        return;
    }
    isolate();
    let pair = tcp_echo_pair().await;
    let mut stream = TcpStream::connect(pair.listen).await.unwrap();
    for _ in 0..2 {
        stream.write_u8(1).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
        pair.endpoints(Vec::new());
    }
    drop_packets(&pair, "-A");
    assert!(timeout(RECOVERY, stream.read_u8()).await.unwrap().is_err());
}

#[tokio::test]
async fn a_drain_does_not_wait_for_a_silent_client() {
    if skip_unless_root() {
        return;
    }
    isolate();
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    drop_packets(&pair, "-A");
    assert_eq!(pair.server.drain.drain(3 * PAUSE).await, 0);
}

#[tokio::test]
async fn a_post_waits_for_a_sidecar_whose_host_acknowledges() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let (is_open, gate) = tokio::sync::watch::channel(true);
    let mesh = pair.mesh;
    // A relay that stops forwarding, as a frozen sidecar stops reading.
    let relay = apps::raw(move |mut client| {
        let mut gate = gate.clone();
        async move {
            let mut server = TcpStream::connect(mesh).await.unwrap();
            let mut copying =
                std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
            while gate.wait_for(|is_open| *is_open).await.is_ok() {
                tokio::select! {
                    biased;
                    _ = gate.changed() => {}
                    _ = &mut copying => return,
                }
            }
        }
    });
    pair.endpoints(vec![endpoint(application, Some(relay.port()))]);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    is_open.send_replace(false);
    let mut post = tokio::spawn(apps::send_raw(pair.listen, POST));
    assert!(timeout(PAUSE, &mut post).await.is_err());
    is_open.send_replace(true);
    assert!(post.await.unwrap().starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn a_post_in_flight_fails_once_its_silent_host_is_withdrawn() {
    if skip_unless_root() {
        return;
    }
    isolate();
    let (received, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    let slow = apps::raw(move |mut stream| {
        let received = received.clone();
        async move {
            stream.read_u8().await.unwrap();
            received.send(stream).unwrap();
        }
    });
    let pair = ProxyPair::new(slow, Protocol::Http1).await;
    let mut post = tokio::spawn(apps::send_raw(pair.listen, POST));
    let _unanswered = arrivals.recv().await.unwrap();
    drop_packets(&pair, "-A");
    assert!(timeout(PAUSE, &mut post).await.is_err());
    pair.endpoints(Vec::new());
    assert!(post.await.unwrap().starts_with("HTTP/1.1 503 "));
}

#[tokio::test]
async fn a_post_waits_for_an_unreachable_host_while_gets_fail_over() {
    if skip_unless_root() {
        return;
    }
    isolate();
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    pair.cluster(|cluster| {
        cluster.balancing = Balancing::RoundRobin;
        cluster.connect_timeout = Duration::from_secs(2);
    });
    assert_eq!(get(pair.listen, "/").await.0, 200);
    drop_packets(&pair, "-A");
    let mut post = TcpStream::connect(pair.listen).await.unwrap();
    post.write_all(POST.as_bytes()).await.unwrap();
    let mut waiting = tokio::spawn(get(pair.listen, "/"));
    assert!(timeout(Duration::from_secs(1), &mut waiting).await.is_err());

    let silent = endpoint(application, Some(pair.mesh.port()));
    pair.endpoints(vec![silent, endpoint(echo_server(), None)]);
    // Any request makes the balancer read the new endpoints.
    let other = tokio::spawn(get(pair.listen, "/"));
    for request in [waiting, other] {
        assert_eq!(request.await.unwrap().0, 200);
    }
    for _ in 0..2 {
        assert!(
            apps::send_raw(pair.listen, POST)
                .await
                .starts_with("HTTP/1.1 200 ")
        );
    }
    let mut status = [0; 12];
    let early = timeout(Duration::from_secs(1), post.read_exact(&mut status)).await;
    assert!(early.is_err(), "{early:?}");
    pair.endpoints(Vec::new());
    timeout(RECOVERY, post.read_exact(&mut status))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&status, b"HTTP/1.1 503");
}

#[tokio::test]
async fn a_paused_endpoint_gets_the_last_attempt_if_the_other_refuses() {
    if skip_unless_root() {
        return;
    }
    isolate();
    for protocol in [Protocol::Http1, Protocol::Tcp] {
        let application = echo_server();
        let pair = ProxyPair::new(application, protocol).await;
        pair.cluster(|cluster| {
            cluster.connect_timeout = Duration::from_millis(100);
            cluster.last_connect_timeout = TEST_TIMEOUT;
        });
        let mut refusing = endpoint("127.0.0.1:1".parse().unwrap(), None);
        refusing.priority = 1;
        pair.endpoints(vec![
            endpoint(application, Some(pair.mesh.port())),
            refusing,
        ]);
        drop_packets(&pair, "-A");
        let mut post = tokio::spawn(apps::send_raw(pair.listen, POST));
        assert!(
            timeout(Duration::from_millis(700), &mut post)
                .await
                .is_err()
        );
        drop_packets(&pair, "-D");
        assert!(post.await.unwrap().starts_with("HTTP/1.1 200 "));
    }
}

/// Begins a response, and then hangs.
async fn hang(mut stream: TcpStream) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    let settings = [frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, 1, 0, &[])];
    stream.write_all(&settings.concat()).await.unwrap();
    while frames::next(&mut stream).await.unwrap().0 != HEADERS {}
    // 200 is in HPACK's static table.
    stream
        .write_all(&frame(HEADERS, 0x4, 1, &[0x88]))
        .await
        .unwrap();
    std::future::pending().await
}

/// Returns when a stream to a hung server fails.
async fn stream_fails(sends_pings: bool) {
    let pair = ProxyPair::new(apps::raw(hang), Protocol::Http2).await;
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut client, mut connection) = h2::client::handshake(stream).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    tokio::spawn(connection);
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    while timeout(Duration::from_secs(2), body.data()).await.is_err() {
        if sends_pings {
            pings.ping(h2::Ping::opaque()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn only_a_client_with_keepalive_notices_a_hung_server() {
    let mut without_pings = std::pin::pin!(stream_fails(false));
    tokio::select! {
        noticed = timeout(3 * TEST_TIMEOUT, stream_fails(true)) => noticed.unwrap(),
        () = &mut without_pings => panic!("a stream without keepalive failed"),
    }
    assert!(
        timeout(Duration::from_secs(2), without_pings)
            .await
            .is_err()
    );
}
