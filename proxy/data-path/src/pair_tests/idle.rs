//! Tests of idle connections to an application, which may close them at any moment.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, endpoint, forward, route};
use proxy_core::testing::apps::{self, echo_server, get, send_raw};
use proxy_core::testing::listener;
use proxy_rules::snapshot::{Balancing, Protocol, RetryPolicy, Route, RouteAction};
use proxy_wire::testing::frames::{self, END_STREAM_AND_HEADERS, HEADERS, SETTINGS, frame};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Barrier, mpsc, oneshot};

/// Twice the proxy's idle timeout, which starts when the proxy has read the response.
const IDLE: Duration = Duration::from_secs(1);

/// Reads the next request head. Returns `None` if the connection closes.
pub(super) async fn next_head(stream: &mut TcpStream) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
            return None;
        }
    }
    String::from_utf8(head).ok()
}

async fn send_ok(stream: &mut TcpStream) {
    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    stream.write_all(response).await.unwrap();
}

/// Waits for the next request. Returns true if the proxy closes the idle connection instead, or
/// leaves it unused for too long.
async fn goes_idle(stream: &TcpStream) -> bool {
    let next = tokio::time::timeout(IDLE, stream.peek(&mut [0])).await;
    !matches!(next, Ok(Ok(1)))
}

fn without_retries() -> Vec<Route> {
    let mut once = forward();
    once.retry = RetryPolicy {
        max_retries: 0,
        ..RetryPolicy::default()
    };
    vec![route(RouteAction::Forward(once))]
}

/// Starts a server that responds to `/together` once that many requests wait for it. It closes the
/// connection on `/die`, and on a POST after an idle period. Also returns the count of `/die`
/// requests, and a channel that reports each idle connection.
fn closing_server(
    concurrency: usize,
) -> (SocketAddr, Arc<AtomicUsize>, mpsc::UnboundedReceiver<()>) {
    let (sender, idle) = mpsc::unbounded_channel();
    let (barrier, crashes) = (
        Arc::new(Barrier::new(concurrency)),
        Arc::new(AtomicUsize::new(0)),
    );
    let counter = crashes.clone();
    let app = apps::raw(move |mut stream| {
        let (sender, barrier, crashes) = (sender.clone(), barrier.clone(), counter.clone());
        async move {
            let mut is_idle = false;
            while let Some(head) = next_head(&mut stream).await {
                if is_idle && head.starts_with("POST ") {
                    return;
                }
                if head.contains(" /die ") {
                    crashes.fetch_add(1, Ordering::SeqCst);
                    return;
                }
                if head.starts_with("GET /together ") {
                    barrier.wait().await;
                }
                send_ok(&mut stream).await;
                is_idle = goes_idle(&stream).await;
                if is_idle {
                    sender.send(()).ok();
                }
            }
        }
    });
    (app, crashes, idle)
}

#[tokio::test]
async fn a_request_that_kills_its_worker_is_not_sent_to_the_others() {
    let (app, crashes, mut idle) = closing_server(10);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    pair.route(without_retries());
    let requests = (0..10).map(|_| get(pair.listen, "/together"));
    for (status, _) in futures_util::future::join_all(requests).await {
        assert_eq!(status, 200);
    }
    for _ in 0..10 {
        idle.recv().await.unwrap();
    }
    assert_eq!(get(pair.listen, "/die").await.0, 503);
    assert_eq!(crashes.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn only_a_retry_policy_repeats_a_request_that_the_application_has_read() {
    let mut on_reset = forward();
    on_reset.retry.safe_only = false;
    let on_reset = || vec![route(RouteAction::Forward(on_reset.clone()))];
    let by_default = || vec![route(RouteAction::Forward(forward()))];
    for (method, routes, expected) in [
        ("GET", on_reset(), 2),
        ("PUT", on_reset(), 2),
        ("GET", by_default(), 1),
        ("PUT", by_default(), 1),
        ("GET", without_retries(), 1),
        ("PUT", without_retries(), 1),
        ("DELETE", without_retries(), 1),
    ] {
        let (app, crashes, mut idle) = closing_server(1);
        let pair = ProxyPair::new(app, Protocol::Http1).await;
        pair.route(routes);
        assert_eq!(get(pair.listen, "/").await.0, 200);
        idle.recv().await.unwrap();
        let request = format!("{method} /die HTTP/1.1\r\nconnection: close\r\n\r\n");
        assert!(
            send_raw(pair.listen, &request)
                .await
                .starts_with("HTTP/1.1 503 ")
        );
        assert_eq!(crashes.load(Ordering::SeqCst), expected, "{method}");
    }
}

#[tokio::test]
async fn post_is_not_sent_on_an_idle_connection() {
    let (app, _, mut idle) = closing_server(1);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let post = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    for _ in 0..2 {
        let response = send_raw(pair.listen, post).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        idle.recv().await.unwrap();
    }
}

/// Returns the stream ID of the next HTTP/2 request, or `None` if the connection closes.
async fn next_stream(connection: &mut TcpStream) -> Option<u32> {
    loop {
        let (kind, stream) = frames::next(connection).await?;
        if kind == HEADERS {
            return Some(stream);
        }
    }
}

#[tokio::test]
async fn get_on_a_closing_http2_connection_is_retried() {
    let (sender, mut idle) = mpsc::unbounded_channel();
    // The server closes an idle connection as the next request arrives, without GOAWAY.
    let app = apps::raw(move |mut connection| {
        let sender = sender.clone();
        async move {
            connection.read_exact(&mut [0; 24]).await.unwrap();
            let settings = frame(SETTINGS, 0, 0, &[]);
            connection.write_all(&settings).await.unwrap();
            let stream = next_stream(&mut connection).await.unwrap();
            // 200 is in HPACK's static table.
            let response = frame(HEADERS, END_STREAM_AND_HEADERS, stream, &[0x88]);
            connection.write_all(&response).await.unwrap();
            let waiting = tokio::time::timeout(IDLE, next_stream(&mut connection));
            if waiting.await.is_err() {
                sender.send(()).ok();
                connection.peek(&mut [0]).await.ok();
            }
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    pair.policy(|port| port.protocol = Protocol::Http2);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    idle.recv().await.unwrap();
    assert_eq!(get(pair.listen, "/").await.0, 200);
    // A reset does not prove that the request was unread.
    pair.route(without_retries());
    idle.recv().await.unwrap();
    assert_eq!(get(pair.listen, "/").await.0, 503);
}

/// Starts a server that is about to exit. It accepts one connection, and closes it on the first
/// request after an idle period.
fn exiting_server() -> (SocketAddr, oneshot::Receiver<()>) {
    let listener = listener();
    let address = listener.local_addr().unwrap();
    let (sender, idle) = oneshot::channel();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        next_head(&mut stream).await.unwrap();
        send_ok(&mut stream).await;
        assert!(goes_idle(&stream).await, "the next request came too soon");
        sender.send(()).unwrap();
        stream.peek(&mut [0]).await.ok();
    });
    (address, idle)
}

#[tokio::test]
async fn request_to_an_exiting_application_fails_over() {
    let (exiting, idle) = exiting_server();
    let pair = ProxyPair::new(exiting, Protocol::Http1).await;
    pair.cluster(|cluster| cluster.balancing = Balancing::RoundRobin);
    pair.endpoints(vec![endpoint(exiting, None)]);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    idle.await.unwrap();
    pair.endpoints(vec![endpoint(exiting, None), endpoint(echo_server(), None)]);
    // Each endpoint is the first choice once.
    for _ in 0..2 {
        assert_eq!(get(pair.listen, "/").await.0, 200);
    }
}

#[tokio::test]
async fn upgrade_is_not_sent_on_an_idle_connection() {
    let app = apps::raw(|mut stream| async move {
        let mut used = false;
        while let Some(head) = next_head(&mut stream).await {
            let status_line = match head.split(' ').nth(1) {
                Some("/chat") => {
                    "101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo/1"
                }
                Some("b.example:9") => "200 OK",
                _ => {
                    send_ok(&mut stream).await;
                    used = true;
                    continue;
                }
            };
            if !used {
                let status_line = format!("HTTP/1.1 {status_line}\r\n\r\n");
                stream.write_all(status_line.as_bytes()).await.unwrap();
            }
            return;
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    for (request, status) in [
        (
            "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo/1\r\n\r\n",
            "HTTP/1.1 101 ",
        ),
        (
            "CONNECT b.example:9 HTTP/1.1\r\nhost: b.example:9\r\n\r\n",
            "HTTP/1.1 200 ",
        ),
    ] {
        assert_eq!(get(pair.listen, "/").await.0, 200);
        let response = send_raw(pair.listen, request).await;
        assert!(response.starts_with(status), "{response}");
    }
}
