//! Tests of the default retry, with the application behind a sidecar and outside the mesh.

use crate::pair::{ProxyPair, endpoint};
use crate::pair_tests::idle::next_head;
use proxy_core::testing::apps::{self, echo_server, get, send_raw};
use proxy_rules::snapshot::{Balancing, Protocol};
use proxy_wire::testing::frames::{self, END_STREAM_AND_HEADERS, HEADERS, SETTINGS, frame};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// What an HTTP/1 server does with every request, instead of responding.
#[derive(Debug, Clone, Copy)]
enum Ending {
    ClosesUnread,
    /// Sends a FIN, so that only the later close reveals the unread request.
    ShutsDownUnread,
    CrashesAfterReading,
    /// Leaves the rest of the request unread, so that the close is a reset.
    CrashesAfterOneLine,
    ResetsAfterInterimResponse,
}

impl Ending {
    async fn apply(self, mut stream: TcpStream) {
        stream.peek(&mut [0]).await.unwrap();
        match self {
            Self::ClosesUnread => {}
            Self::ShutsDownUnread => {
                stream.shutdown().await.unwrap();
                // Lets the proxy, which runs on this thread, see the FIN.
                for _ in 0..3 {
                    tokio::task::yield_now().await;
                }
            }
            Self::CrashesAfterReading => drop(next_head(&mut stream).await),
            Self::CrashesAfterOneLine => while stream.read_u8().await.unwrap() != b'\n' {},
            Self::ResetsAfterInterimResponse => {
                next_head(&mut stream).await;
                let interim = b"HTTP/1.1 103 Early Hints\r\n\r\n";
                stream.write_all(interim).await.unwrap();
                stream.set_zero_linger().unwrap();
            }
        }
    }
}

/// Returns how many of two replicas receive one request, when both end it in this way.
async fn replicas_reached(ending: Ending, request: &str, is_meshed: bool) -> usize {
    let reached = Arc::new(AtomicUsize::new(0));
    let replicas = [(); 2].map(|()| {
        let reached = reached.clone();
        apps::raw(move |stream| {
            reached.fetch_add(1, SeqCst);
            ending.apply(stream)
        })
    });
    let pair = ProxyPair::new(replicas[0], Protocol::Http1).await;
    let mesh = is_meshed.then(|| pair.mesh.port());
    pair.endpoints(replicas.map(|replica| endpoint(replica, mesh)).into());
    let response = send_raw(pair.listen, request).await;
    assert!(response.contains("maille-error: reset\r\n"), "{response}");
    reached.load(SeqCst)
}

#[tokio::test]
async fn only_an_unread_safe_request_reaches_a_second_replica() {
    let get = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let search = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
    let delete = "DELETE / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    for is_meshed in [true, false] {
        for (ending, request, expected) in [
            (Ending::ClosesUnread, get, 2),
            (Ending::ShutsDownUnread, get, 2),
            (Ending::ClosesUnread, delete, 1),
            (Ending::CrashesAfterReading, get, 1),
            (Ending::CrashesAfterOneLine, search, 1),
            (Ending::ResetsAfterInterimResponse, get, 1),
        ] {
            let reached = replicas_reached(ending, request, is_meshed).await;
            assert_eq!(reached, expected, "{ending:?}, {is_meshed}, {request}");
        }
    }
}

/// Reads HTTP/2 frames up to the next request, which stays unread.
async fn await_request(connection: &mut TcpStream) {
    let mut header = [0; 4];
    while connection.peek(&mut header).await.unwrap() > 0 && header[3] != HEADERS {
        frames::next(connection).await;
    }
}

/// Starts an HTTP/2 server that responds to one request, and reads another. It then notifies
/// `has_read`, and crashes when a third arrives.
fn crashing_http2_server(has_read: Arc<Notify>) -> SocketAddr {
    apps::raw(move |mut connection| {
        let has_read = has_read.clone();
        async move {
            connection.read_exact(&mut [0; 24]).await.unwrap();
            await_request(&mut connection).await;
            let (_, stream) = frames::next(&mut connection).await.unwrap();
            // 200 is in HPACK's static table.
            let response = frame(HEADERS, END_STREAM_AND_HEADERS, stream, &[0x88]);
            let response = [frame(SETTINGS, 0, 0, &[]), response].concat();
            connection.write_all(&response).await.unwrap();
            await_request(&mut connection).await;
            frames::next(&mut connection).await;
            has_read.notify_one();
            await_request(&mut connection).await;
        }
    })
}

#[tokio::test]
async fn an_http2_crash_fails_the_request_that_was_read_but_not_the_unread_one() {
    let has_read = Arc::new(Notify::new());
    let pair = ProxyPair::new(crashing_http2_server(has_read.clone()), Protocol::Http1).await;
    pair.policy(|port| port.protocol = Protocol::Http2);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    let read = tokio::spawn(get(pair.listen, "/"));
    has_read.notified().await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    assert_eq!(read.await.unwrap().0, 503);
}

#[tokio::test]
async fn an_http2_stream_that_the_application_resets_is_not_retried() {
    let resets = Arc::new(AtomicUsize::new(0));
    let counter = resets.clone();
    let app = apps::raw(move |stream| {
        let resets = counter.clone();
        async move {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                resets.fetch_add(1, SeqCst);
                // From a sidecar, this code reports an unread request.
                respond.send_reset(h2::Reason::INTERNAL_ERROR);
            }
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    pair.policy(|port| port.protocol = Protocol::Http2);
    assert_eq!(get(pair.listen, "/").await.0, 503);
    assert_eq!(resets.load(SeqCst), 1);
}

#[tokio::test]
async fn no_get_fails_when_an_exiting_application_resets_its_listen_queue() {
    for protocol in [Protocol::Http1, Protocol::Http2] {
        let exiting = apps::raw(|stream| Ending::ClosesUnread.apply(stream));
        let pair = ProxyPair::new(exiting, Protocol::Http1).await;
        pair.policy(|port| port.protocol = protocol);
        pair.cluster(|cluster| {
            cluster.balancing = Balancing::RoundRobin;
            // Any number of requests may be in that queue.
            cluster.limits.retry_budget.percent = 0.0;
            cluster.limits.retry_budget.min_concurrency = 0;
        });
        let mesh = Some(pair.mesh.port());
        pair.endpoints(vec![endpoint(exiting, mesh), endpoint(echo_server(), mesh)]);
        for _ in 0..4 {
            assert_eq!(get(pair.listen, "/").await.0, 200, "{protocol:?}");
        }
        assert!(pair.client.count("maille_retries_total", &["sent"]) > 0.0);
    }
}
