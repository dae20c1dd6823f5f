//! Limits on heads and streams, and the reasons that the proxy gives for its own responses.
#![allow(clippy::unwrap_used)]

use super::http2::{client, grpc_request};
use super::idle::next_head;
use crate::pair::{ProxyPair, route};
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Full;
use proxy_core::config::{ClientAddress, HttpLimits};
use proxy_core::testing::apps::{self, echo_server, eventually, send_raw};
use proxy_rules::snapshot::{DirectResponse, Protocol, RouteAction};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::AsyncWriteExt;

/// Responds with the `X-` fields of the request, twice if the path is `/twice`.
fn reflector() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let head = next_head(&mut stream).await.unwrap();
        let fields = head.split_inclusive('\n').filter(|it| it.starts_with("X-"));
        let times = 1 + usize::from(head.starts_with("GET /twice "));
        let fields = fields.collect::<String>().repeat(times);
        let response = format!("HTTP/1.1 200 OK\r\n{fields}connection: close\r\n\r\n");
        stream.write_all(response.as_bytes()).await.ok();
    })
}

fn one_field(size: usize) -> String {
    format!("X-Token: {}\r\n", "é".repeat(size / 2))
}

fn many_fields(count: usize) -> String {
    (0..count).map(|it| format!("X-{it}: a\r\n")).collect()
}

async fn get(pair: &ProxyPair, target: &str, fields: &str) -> String {
    let request = format!("GET {target} HTTP/1.1\r\nconnection: close\r\n{fields}\r\n");
    send_raw(pair.listen, &request).await
}

#[track_caller]
fn assert_error(response: &str, status: u16, reason: &str) {
    let has_status = response.starts_with(&format!("HTTP/1.1 {status} "));
    let has_reason = response.contains(&format!("\r\nmaille-error: {reason}\r\n"));
    assert!(has_status && has_reason, "{response:.300}");
}

#[tokio::test]
async fn heads_as_large_as_common_servers_accept_pass_in_both_directions() {
    let pair = ProxyPair::new(reflector(), Protocol::Http1).await;
    for fields in [one_field(1024 * 1024), many_fields(5_000)] {
        let response = get(&pair, "/", &fields).await;
        assert!(response.contains(&fields), "{response:.300}");
    }
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
}

#[tokio::test]
async fn the_limits_on_heads_are_configurable() {
    let limits = HttpLimits {
        max_header_bytes: 10_000,
        max_headers: 100,
        ..HttpLimits::default()
    };
    let pair = ProxyPair::configured(
        reflector(),
        Protocol::Http1,
        limits,
        ClientAddress::default(),
    )
    .await;
    for (within, beyond) in [
        (one_field(9_000), one_field(10_000)),
        (many_fields(90), many_fields(100)),
    ] {
        assert!(get(&pair, "/", &within).await.contains(&within));
        assert_error(&get(&pair, "/", &beyond).await, 431, "headers_too_large");
        assert_error(&get(&pair, "/twice", &within).await, 502, "bad_response");
    }
    for (count, expected) in [(90, None), (101, Some("headers_too_large"))] {
        let mut request = grpc_request("/");
        for number in 0..count {
            request.headers_mut().append("x-many", number.into());
        }
        let (response, _) = client(pair.listen)
            .await
            .send_request(request, true)
            .unwrap();
        let response = response.await.unwrap();
        let reason = response.headers().get("maille-error");
        assert_eq!(reason.map(|it| it.to_str().unwrap()), expected);
    }
    let counted = pair
        .client
        .count("maille_errors_total", &["headers_too_large"]);
    assert_eq!(counted, 3.0);
}

#[tokio::test]
async fn an_http2_response_with_too_many_fields_is_a_bad_response() {
    let application = apps::http(|_| async {
        let fields = (0..10_001).map(|number| format!("x-{number}"));
        let response = fields.fold(Response::builder(), |it, name| it.header(name, "a"));
        response.body(Full::new(Bytes::new())).unwrap()
    });
    let pair = ProxyPair::new(application, Protocol::Http2).await;
    assert_error(&get(&pair, "/", "host: a\r\n").await, 502, "bad_response");
}

#[tokio::test]
async fn every_response_of_the_proxy_gives_its_reason() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    assert_error(&get(&pair, "/", "a b: c\r\n").await, 400, "bad_request");
    assert_error(
        &get(&pair, &"/a".repeat(40_000), "").await,
        414,
        "uri_too_long",
    );
    assert_error(
        &send_raw(pair.listen, "\x16\x03\x01\x00\x05\x01").await,
        400,
        "not_http",
    );
    let bad_chunk = "POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nz\r\n";
    assert_error(&send_raw(pair.listen, bad_chunk).await, 400, "bad_request");

    pair.route(vec![route(RouteAction::Respond(DirectResponse {
        status: StatusCode::INTERNAL_SERVER_ERROR,
        body: Bytes::new(),
    }))]);
    assert_error(&get(&pair, "/", "").await, 500, "invalid_route");
    let counted = pair.client.count("maille_errors_total", &["invalid_route"]);
    assert_eq!(counted, 1.0);

    let garbage = apps::raw(|mut stream| async move {
        next_head(&mut stream).await.unwrap();
        stream.write_all(b"220 ready\r\n\r\n").await.unwrap();
    });
    let pair = ProxyPair::new(garbage, Protocol::Http1).await;
    assert_error(&get(&pair, "/", "").await, 502, "bad_response");
}

#[tokio::test]
async fn waiting_http2_requests_are_bounded_across_connections() {
    let started = Arc::new(AtomicUsize::new(0));
    let counter = started.clone();
    let application = apps::http(move |request| {
        let hangs = request.uri().path() == "/hang";
        counter.fetch_add(usize::from(hangs), Ordering::SeqCst);
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            Response::new(Full::new(Bytes::new()))
        }
    });
    let limits = HttpLimits {
        max_concurrent_streams: 200,
        ..HttpLimits::default()
    };
    let pair = ProxyPair::configured(
        application,
        Protocol::Http2,
        limits,
        ClientAddress::default(),
    )
    .await;
    // Each connection has 100 slots, and all share 400. The last one's route then gets 10 more.
    let count = || started.load(Ordering::SeqCst);
    let mut calls = Vec::new();
    let mut clients = Vec::new();
    for (requests, admitted) in [(200, 200), (200, 400), (200, 600), (200, 800), (190, 910)] {
        let mut client = client(pair.listen).await;
        eventually("the stream limit", || {
            client.current_max_send_streams() == 200
        })
        .await;
        let hang = |_| client.send_request(grpc_request("/hang"), true).unwrap();
        calls.extend((0..requests).map(hang));
        eventually("the admitted requests", || count() >= admitted).await;
        clients.push(client);
    }
    // Another route works on the full connection, and on a new one.
    for mut client in [clients.pop().unwrap(), client(pair.listen).await] {
        let (other, _) = client.send_request(grpc_request("/"), true).unwrap();
        assert_eq!(other.await.unwrap().status(), 200);
    }
    assert_eq!(count(), 910);
    calls.drain(..200);
    eventually("the waiting requests", || count() >= 950).await;
}
