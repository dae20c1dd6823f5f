//! Tests of retries, the retry budget, timeouts and outlier ejection.
#![allow(clippy::unwrap_used)]

mod default;

use super::http2::{client, grpc_request, next_data};
use crate::pair::{ProxyPair, endpoint, forward, route};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, eventually, get, send_raw};
use proxy_core::testing::free_address;
use proxy_rules::snapshot::{
    Balancing, OutlierConfig, Protocol, RetryOn, RetryPolicy, RouteAction,
};
use proxy_wire::testing::frames::{self, END_STREAM_AND_HEADERS, HEADERS, SETTINGS, frame};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Starts a server that fails the first `fails` requests. Each response contains the request body's
/// length.
fn failing_server(fails: usize) -> (SocketAddr, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let app = apps::http(move |request| {
        let number = counter.fetch_add(1, Ordering::SeqCst);
        async move {
            let length = request
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes()
                .len();
            let status = if number < fails { 503 } else { 200 };
            let body = Full::new(Bytes::from(length.to_string()));
            Response::builder().status(status).body(body).unwrap()
        }
    });
    (app, requests)
}

fn policy(limit: u32) -> RetryPolicy {
    RetryPolicy {
        safe_only: false,
        idempotent_only: false,
        on: RetryOn {
            server_error: true,
            ..RetryOn::default()
        },
        statuses: Vec::new(),
        max_retries: limit,
        per_try_timeout: None,
        backoff_base: Duration::from_millis(1),
        backoff_max: Duration::from_millis(2),
        backoff_min: Duration::ZERO,
        on_timeout: false,
        timeout_covers_body: false,
    }
}

fn set_retry_policy(pair: &ProxyPair, policy: RetryPolicy, timeout: Option<Duration>) {
    let mut forward = forward();
    forward.retry = policy;
    forward.timeout = timeout;
    pair.route(vec![route(RouteAction::Forward(forward))]);
}

async fn post(address: SocketAddr, length: usize) -> (u16, String) {
    let body = "x".repeat(length);
    let response = send_raw(address, &format!("POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")).await;
    let status = response.split(' ').nth(1).unwrap().parse().unwrap();
    (
        status,
        response.split_once("\r\n\r\n").unwrap().1.to_owned(),
    )
}

#[tokio::test]
async fn only_a_small_body_is_retried() {
    let (app, requests) = failing_server(2);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    set_retry_policy(&pair, policy(2), None);
    assert_eq!(post(pair.listen, 1_000).await, (200, "1000".to_owned()));
    assert_eq!(requests.load(Ordering::SeqCst), 3);
    assert_eq!(pair.client.count("maille_retries_total", &["sent"]), 2.0);
    assert_eq!(
        pair.client.count("maille_retries_total", &["succeeded"]),
        1.0
    );
    let (app, requests) = failing_server(2);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    set_retry_policy(&pair, policy(2), None);
    assert_eq!(post(pair.listen, 100_000).await, (503, "100000".to_owned()));
    assert_eq!(requests.load(Ordering::SeqCst), 1);
    assert_eq!(
        pair.client
            .count("maille_retries_total", &["body_too_large"]),
        1.0
    );
}

#[tokio::test]
async fn retry_limit_is_honoured_and_5xx_is_not_retried_by_default() {
    let (app, requests) = failing_server(usize::MAX);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 503);
    assert_eq!(requests.swap(0, Ordering::SeqCst), 1);
    set_retry_policy(&pair, policy(3), None);
    assert_eq!(get(pair.listen, "/").await.0, 503);
    assert_eq!(requests.load(Ordering::SeqCst), 4);
}

/// Returns the failed attempts in the client's load report since the last call.
fn reported_failures(pair: &ProxyPair) -> u64 {
    let clusters = pair.client.metrics.loads().take();
    let localities = clusters.iter().flat_map(|cluster| &cluster.localities);
    localities.map(|(_, counts)| counts.failed).sum()
}

#[tokio::test]
async fn grpc_error_in_a_200_counts_as_a_failure() {
    let requests = Arc::new(AtomicUsize::new(0));
    let app = apps::http(move |_| {
        let status = match requests.fetch_add(1, Ordering::SeqCst) {
            0 | 1 => "14",
            _ => "0",
        };
        async move {
            let response = Response::builder().header("grpc-status", status);
            response.body(Full::<Bytes>::default()).unwrap()
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let mut retry = policy(2);
    retry.on.unavailable = true;
    set_retry_policy(&pair, retry, None);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    let succeeded = pair.client.count("maille_retries_total", &["succeeded"]);
    assert_eq!(succeeded, 1.0);
    assert_eq!(reported_failures(&pair), 2);
}

/// Ends each RPC with headers and trailers but no message: the first with UNAVAILABLE, the others
/// with OK.
async fn respond_without_messages(mut stream: TcpStream, requests: Arc<AtomicUsize>) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    // 200 is in HPACK's static table, and so is the name `content-type`; 0 begins a name that is
    // not.
    let head = [&[0x88, 0x0f, 0x10, 16][..], b"application/grpc"].concat();
    while let Some((kind, number)) = frames::next(&mut stream).await {
        if kind != HEADERS {
            continue;
        }
        let status: &[u8] = match requests.fetch_add(1, Ordering::SeqCst) {
            0 => b"\x0214",
            _ => b"\x010",
        };
        let trailers = [&b"\0\x0bgrpc-status"[..], status].concat();
        let response = [
            frame(HEADERS, 0x4, number, &head),
            frame(HEADERS, END_STREAM_AND_HEADERS, number, &trailers),
        ];
        stream.write_all(&response.concat()).await.unwrap();
    }
}

#[tokio::test]
async fn grpc_error_in_trailers_is_retried() {
    let requests = Arc::new(AtomicUsize::new(0));
    let app = apps::raw(move |stream| respond_without_messages(stream, requests.clone()));
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut retry = policy(1);
    retry.on.unavailable = true;
    set_retry_policy(&pair, retry, None);
    let mut client = client(pair.listen).await;
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert!(next_data(&mut body).await.is_none());
    let trailers = body.trailers().await.unwrap().unwrap();
    assert_eq!(trailers["grpc-status"], "0");
}

#[tokio::test]
async fn response_cut_by_the_route_timeout_is_reported_as_a_failure() {
    let app = apps::raw(|mut stream| async move {
        assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
        let partial = b"HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf";
        stream.write_all(partial).await.unwrap();
        // Wait until the proxy closes the connection.
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    set_retry_policy(&pair, policy(0), Some(Duration::from_secs(1)));
    assert_eq!(get(pair.listen, "/").await, (200, "half".to_owned()));
    let mut failures = 0;
    eventually("the failure is reported", || {
        failures += reported_failures(&pair);
        failures == 1
    })
    .await;
    let counted = pair.client.count("maille_errors_total", &["timeout"]);
    assert_eq!(counted, 1.0);
}

/// Starts a server that reports each body frame and echoes the body. The first `fails` requests get
/// an early 503.
fn echo_server(fails: usize) -> (SocketAddr, UnboundedReceiver<()>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let (sender, progress) = unbounded_channel();
    let app = apps::http(move |request| {
        let is_early = requests.fetch_add(1, Ordering::SeqCst) < fails;
        let sender = sender.clone();
        async move {
            let mut body = request.into_body();
            let mut received = Vec::new();
            while let Some(frame) = body.frame().await {
                received.extend(frame.unwrap().into_data().unwrap());
                sender.send(()).unwrap();
                if is_early {
                    // Keep reading the rest of the body.
                    tokio::spawn(body.collect());
                    let response = Response::builder().status(503);
                    return response.body(Full::default()).unwrap();
                }
            }
            Response::new(Full::new(Bytes::from(received)))
        }
    });
    (app, progress)
}

/// Sends the rest of a body once the application has the first part, and checks the echo.
async fn send_in_two_parts(pair: &ProxyPair, progress: &mut UnboundedReceiver<()>, rest: &str) {
    let mut client = client(pair.listen).await;
    let request = Request::post("http://api.demo.mesh/").body(()).unwrap();
    let (response, mut send) = client.send_request(request, false).unwrap();
    send.send_data(Bytes::from_static(b"one"), false).unwrap();
    progress.recv().await.unwrap();
    send.send_data(Bytes::from(rest.to_owned()), true).unwrap();
    let result = tokio::time::timeout(TEST_TIMEOUT, response).await;
    let result = result.expect("the rest never arrived").unwrap();
    let mut body = result.into_body();
    let mut response = Vec::new();
    while let Some(data) = next_data(&mut body).await {
        response.extend(data);
    }
    let expected = format!("one{rest}").into_bytes();
    assert!(response == expected, "{} bytes", response.len());
    while progress.try_recv().is_ok() {}
}

#[tokio::test]
async fn streaming_body_continues_on_the_next_attempt() {
    let (app, mut progress) = echo_server(0);
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    pair.cluster(|cluster| cluster.balancing = Balancing::RoundRobin);
    let port = Some(pair.mesh.port());
    // The first endpoint's application is down, so its sidecar refuses the stream.
    pair.endpoints(vec![endpoint(free_address(), port), endpoint(app, port)]);
    for _ in 0..6 {
        send_in_two_parts(&pair, &mut progress, "two").await;
    }

    let (app, mut progress) = echo_server(1);
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut slow = policy(1);
    slow.backoff_base = Duration::from_millis(200);
    slow.backoff_max = Duration::from_millis(200);
    set_retry_policy(&pair, slow, None);
    send_in_two_parts(&pair, &mut progress, &"x".repeat(100_000)).await;
}

/// Starts a server that closes its first connection without reading the request. Also returns the
/// request count.
fn aborting_server() -> (SocketAddr, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let app = apps::raw(move |mut stream| {
        let number = counter.fetch_add(1, Ordering::SeqCst);
        async move {
            stream.peek(&mut [0]).await.unwrap();
            if number > 0 {
                assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
                let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                stream.write_all(response).await.unwrap();
            }
        }
    });
    (app, requests)
}

#[tokio::test]
async fn only_safe_methods_are_retried_by_default() {
    let (app, requests) = aborting_server();
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    assert_eq!(requests.load(Ordering::SeqCst), 2);
    let (app, requests) = aborting_server();
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    assert_eq!(post(pair.listen, 10).await.0, 503);
    assert_eq!(requests.load(Ordering::SeqCst), 1);
    let (app, requests) = aborting_server();
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    set_retry_policy(&pair, policy(0), None);
    assert_eq!(get(pair.listen, "/").await.0, 503, "retries are disabled");
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn the_budget_bounds_retries_when_everything_fails() {
    let (app, requests) = failing_server(usize::MAX);
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    pair.cluster(|cluster| {
        cluster.limits.retry_budget.percent = 20.0;
        cluster.limits.retry_budget.min_concurrency = 1;
    });
    let mut slow = policy(5);
    slow.backoff_base = Duration::from_millis(20);
    slow.backoff_max = Duration::from_millis(20);
    set_retry_policy(&pair, slow, None);
    let calls = (0..200).map(|_| get(pair.listen, "/"));
    let statuses = futures_util::future::join_all(calls).await;
    assert!(statuses.iter().all(|(status, _)| *status == 503));
    let retries = requests.load(Ordering::SeqCst) - 200;
    assert!(
        retries < 200,
        "{retries} retries of 200 requests that could each have made 5"
    );
    assert!(
        pair.client
            .count("maille_retries_total", &["refused_by_budget"])
            > 0.0
    );
    pair.cluster(|cluster| {
        cluster.limits.retry_budget.percent = 0.0;
        cluster.limits.retry_budget.min_concurrency = 0;
    });
    requests.store(0, Ordering::SeqCst);
    get(pair.listen, "/").await;
    assert_eq!(requests.load(Ordering::SeqCst), 1, "no budget, no retry");
}

#[tokio::test]
async fn per_try_and_route_timeouts_are_enforced() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let app = apps::http(move |_| {
        let first = counter.fetch_add(1, Ordering::SeqCst) == 0;
        async move {
            if first {
                std::future::pending::<()>().await;
            }
            Response::new(Full::new(Bytes::from_static(b"second")))
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let mut retry = policy(1);
    retry.per_try_timeout = Some(Duration::from_millis(500));
    set_retry_policy(&pair, retry, Some(TEST_TIMEOUT));
    assert_eq!(get(pair.listen, "/").await, (200, "second".to_owned()));

    let stuck = apps::http(|_| std::future::pending::<Response<Full<Bytes>>>());
    let pair = ProxyPair::new(stuck, Protocol::Http1).await;
    let mut timed = forward();
    timed.timeout = Some(Duration::from_millis(50));
    pair.route(vec![route(RouteAction::Forward(timed))]);
    let response = send_raw(
        pair.listen,
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        response.starts_with("HTTP/1.1 504 ") && response.contains("maille-error: timeout\r\n"),
        "{response}"
    );
}

#[tokio::test]
async fn an_endpoint_that_fails_is_ejected_and_the_other_serves() {
    let (bad, requests) = failing_server(usize::MAX);
    let (good, _) = failing_server(0);
    let pair = ProxyPair::new(good, Protocol::Http1).await;
    pair.cluster(|cluster| {
        cluster.outlier = Some(OutlierConfig {
            consecutive_5xx: 3,
            consecutive_gateway_failure: 0,
            interval: TEST_TIMEOUT,
            base_ejection_time: 10 * TEST_TIMEOUT,
            max_ejection_time: 10 * TEST_TIMEOUT,
            max_ejection_percent: 50,
        });
        cluster.balancing = Balancing::RoundRobin;
    });
    // Both endpoints are outside the mesh, so the traffic is plaintext.
    pair.endpoints(vec![endpoint(bad, None), endpoint(good, None)]);
    let mut failed = 0;
    for _ in 0..40 {
        failed += usize::from(get(pair.listen, "/").await.0 == 503);
    }
    assert_eq!((failed, requests.load(Ordering::SeqCst)), (3, 3));
    assert_eq!(
        pair.client
            .count("maille_ejections_total", &["demo/api:80"]),
        1.0
    );
}

#[tokio::test]
async fn hung_endpoint_is_ejected_after_route_timeouts() {
    let stuck = apps::http(|_| std::future::pending::<Response<Full<Bytes>>>());
    let (good, _) = failing_server(0);
    let pair = ProxyPair::new(good, Protocol::Http1).await;
    pair.cluster(|cluster| {
        cluster.outlier = Some(OutlierConfig {
            consecutive_5xx: 0,
            consecutive_gateway_failure: 2,
            interval: TEST_TIMEOUT,
            base_ejection_time: 10 * TEST_TIMEOUT,
            max_ejection_time: 10 * TEST_TIMEOUT,
            max_ejection_percent: 50,
        });
        cluster.balancing = Balancing::RoundRobin;
    });
    let set_timeout = |timeout: Duration| {
        let mut timed = forward();
        timed.timeout = Some(timeout);
        pair.route(vec![route(RouteAction::Forward(timed))]);
    };
    // The good endpoint joins later, because a busy machine could make it time out too.
    set_timeout(Duration::from_millis(100));
    pair.endpoints(vec![endpoint(stuck, None)]);
    for _ in 0..2 {
        assert_eq!(get(pair.listen, "/").await.0, 504);
    }
    set_timeout(TEST_TIMEOUT);
    pair.endpoints(vec![endpoint(stuck, None), endpoint(good, None)]);
    for _ in 0..20 {
        assert_eq!(get(pair.listen, "/").await.0, 200);
    }
}
