//! Tests of HTTP/1 through a pair: carried over `maille/1`, and restored by the server proxy.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, forward, route};
use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server, eventually, get, send_raw};
use proxy_core::testing::{CLIENT, OUT, SERVER};
use proxy_rules::snapshot::{Listener, Protocol, RouteAction, Snapshot};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Sends a raw request, and returns it as the application received it.
async fn echoed_request(pair: &ProxyPair, request: &str) -> String {
    let response = send_raw(pair.listen, request).await;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .unwrap_or_else(|| panic!("no response: {response}"));
    assert!(head.starts_with("HTTP/1."), "{head}");
    body.to_owned()
}

#[tokio::test]
async fn application_receives_the_request_and_the_client_identity() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let request = "PUT /a/b?c=d HTTP/1.1\r\nHost: api.demo.mesh:80\r\nX-One: 1\r\nConnection: close, X-Hop\r\nX-Hop: gone\r\n\
                   x-forwarded-client-cert: By=forged;URI=forged\r\nContent-Length: 4\r\n\r\nbody";
    let expected = format!(
        "PUT /a/b?c=d HTTP/1.1\ncontent-length: 4\nhost: api.demo.mesh:80\nx-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1\nx-one: 1\nbody"
    );
    assert_eq!(echoed_request(&pair, request).await, expected);
    assert_eq!(
        pair.server
            .count("maille_tls_handshakes_total", &["server", "full"]),
        1.0
    );
    assert_eq!(
        pair.client
            .count("maille_requests_total", &["outbound", "demo/api:80", "2xx"]),
        1.0
    );
    assert_eq!(
        pair.server
            .count("maille_requests_total", &["inbound", CLIENT, "2xx"]),
        1.0
    );
}

#[tokio::test]
async fn request_cancelled_before_the_response_is_counted() {
    let hanging = apps::raw(|mut stream| async move {
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = ProxyPair::new(hanging, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-type: application/grpc\r\ncontent-length: 0\r\n\r\n";
    client.write_all(request).await.unwrap();
    eventually("the request is in flight", || {
        pair.server.count("maille_authorizations_total", &["allow"]) == 1.0
    })
    .await;
    drop(client);
    for (proxy, direction) in [(&pair.client, "outbound"), (&pair.server, "inbound")] {
        for (metric, label) in [
            ("maille_requests_total", "status=\"none\""),
            ("maille_grpc_responses_total", "grpc_status=\"1\""),
            ("maille_request_duration_seconds_count", ""),
        ] {
            eventually(metric, || proxy.count(metric, &[direction, label]) == 1.0).await;
        }
    }
}

#[tokio::test]
async fn half_closed_client_gets_its_response() {
    let noticed = Arc::new(Notify::new());
    let signal = noticed.clone();
    let app = apps::http(move |request| {
        let signal = signal.clone();
        async move {
            let body = http_body_util::BodyExt::collect(request.into_body()).await;
            signal.notified().await;
            Response::new(Full::new(body.unwrap().to_bytes()))
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    for request in [
        "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nbody",
    ] {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut response = String::new();
        let reading = async {
            // The application responds only after the sidecar has seen the half-close.
            let first = client.read_u8().await.unwrap();
            response.push(char::from(first));
            noticed.notify_one();
            client.read_to_string(&mut response).await.unwrap();
        };
        tokio::time::timeout(TEST_TIMEOUT, reading).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        let body = request.split_once("\r\n\r\n").unwrap().1;
        assert!(response.ends_with(&format!("\r\n\r\n{body}")), "{response}");
    }
}

#[tokio::test]
async fn application_notices_a_client_that_leaves_an_event_stream() {
    let closed = Arc::new(Notify::new());
    let on_close = closed.clone();
    let app = apps::raw(move |mut stream| {
        let on_close = on_close.clone();
        async move {
            stream.read_u8().await.unwrap();
            let partial = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n!\r\n";
            stream.write_all(partial).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.ok();
            on_close.notify_one();
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"!\r\n") {
        assert!(client.read_buf(&mut response).await.unwrap() > 0);
    }
    drop(client);
    let result = tokio::time::timeout(TEST_TIMEOUT, closed.notified()).await;
    result.expect("the application's connection is still open");
}

/// Asserts that after `change`, a keep-alive connection gets one `no_destination` error and closes.
async fn assert_closes_after(change: impl FnOnce(&mut Snapshot)) {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let mut stream = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    stream.write_all(request).await.unwrap();
    stream.read_u8().await.unwrap();
    pair.client.change(change);
    stream.write_all(request).await.unwrap();
    let mut responses = String::new();
    let result = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut responses));
    result.await.unwrap().unwrap();
    assert!(responses.contains("no_destination"), "{responses}");
    assert!(responses.contains("connection: close"), "{responses}");
    let counted = pair
        .client
        .count("maille_errors_total", &["no_destination"]);
    assert_eq!(counted, 1.0);
}

#[tokio::test]
async fn keep_alive_connection_closes_when_its_destination_is_removed() {
    assert_closes_after(|snapshot| drop(snapshot.listeners.remove(OUT))).await;
}

#[tokio::test]
async fn keep_alive_connection_does_not_follow_a_reused_address() {
    assert_closes_after(|snapshot| {
        let mut next = Listener::clone(&snapshot.listeners[OUT]);
        next.namespace = "another".into();
        snapshot.listeners.insert(OUT.into(), Arc::new(next));
    })
    .await;
}

#[tokio::test]
async fn client_cannot_forge_mesh_headers() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let inner = "GET /inner HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let length = inner.len();
    let request = format!(
        "POST /outer HTTP/1.1\r\nhost: a\r\nmaille-form: tcp\r\nmaille-method: PUT\r\nmaille-port: 1\r\nmaille-upgrade: echo/1\r\nmaille-later: x\r\n\
         connection: close\r\ncontent-length: {length}\r\n\r\n{inner}"
    );
    let expected = format!(
        "POST /outer HTTP/1.1\ncontent-length: {length}\nhost: a\nx-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1\n{inner}"
    );
    assert_eq!(echoed_request(&pair, &request).await, expected);
}

#[tokio::test]
async fn http_1_0_and_other_forms_of_the_target_are_restored() {
    let pair = ProxyPair::new(echo_server(), Protocol::Detect).await;
    let xfcc =
        format!("x-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1");
    assert_eq!(
        echoed_request(&pair, "GET /old HTTP/1.0\r\n\r\n").await,
        format!("GET /old HTTP/1.0\n{xfcc}\n")
    );
    let close = "Connection: close\r\n\r\n";
    let asterisk =
        echoed_request(&pair, &format!("OPTIONS * HTTP/1.1\r\nHost: a\r\n{close}")).await;
    assert_eq!(asterisk, format!("OPTIONS * HTTP/1.1\nhost: a\n{xfcc}\n"));
    let absolute = echoed_request(
        &pair,
        &format!("GET http://a.example/x HTTP/1.1\r\nHost: a.example\r\n{close}"),
    )
    .await;
    assert_eq!(
        absolute,
        format!("GET http://a.example/x HTTP/1.1\nhost: a.example\n{xfcc}\n")
    );
}

#[tokio::test]
async fn http_1_0_keep_alive_ends_at_a_response_without_length() {
    let app = apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut head).await.unwrap() > 0);
        }
        let length = if head.starts_with(b"GET /unknown ") {
            ""
        } else {
            "content-length: 2\r\n"
        };
        let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n{length}\r\nok");
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for (path, keep_alive) in [("/", true), ("/", true), ("/unknown", false)] {
        let request = format!("GET {path} HTTP/1.0\r\nconnection: Keep-Alive\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\nok") {
            assert!(client.read_buf(&mut response).await.unwrap() > 0);
        }
        let response = String::from_utf8(response).unwrap();
        let has_keep_alive = response.contains("\r\nconnection: keep-alive\r\n");
        assert_eq!(has_keep_alive, keep_alive, "{response}");
    }
    let result = tokio::time::timeout(TEST_TIMEOUT, client.read_u8()).await;
    assert!(result.expect("the connection is still open").is_err());
}

#[tokio::test]
async fn invalid_target_is_a_bad_request() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    for target in ["GET admin", "CONNECT /metrics", "CONNECT http://a.example/"] {
        let request = format!("{target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        let response = send_raw(pair.listen, &request).await;
        assert!(
            response.starts_with("HTTP/1.1 400 "),
            "{target}: {response}"
        );
    }
}

#[tokio::test]
async fn chunked_bodies_and_their_trailers_arrive() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let request = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: x-sum\r\nConnection: close\r\n\r\n\
                   3\r\nabc\r\n2\r\nde\r\n0\r\nx-sum: 5\r\n\r\n";
    let seen = echoed_request(&pair, request).await;
    assert!(seen.contains("transfer-encoding: chunked\n"), "{seen}");
    assert!(seen.ends_with("abcde\ntrailer x-sum: 5"), "{seen}");
}

#[tokio::test]
async fn forged_xfcc_trailer_is_stripped() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let request = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: X-Forwarded-Client-Cert\r\nConnection: close\r\n\r\n\
                   3\r\nabc\r\n0\r\nx-forwarded-client-cert: URI=forged\r\n\r\n";
    let seen = echoed_request(&pair, request).await;
    assert!(seen.ends_with("\nabc"), "{seen}");
}

#[tokio::test]
async fn get_keeps_its_chunked_body() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let request = "GET /_search HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    let seen = echoed_request(&pair, request).await;
    assert!(seen.ends_with("\nabc"), "{seen}");
}

#[tokio::test]
async fn client_and_mesh_connections_are_reused() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for number in 0..20 {
        let request = format!("GET /{number} HTTP/1.1\r\nhost: a\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.windows(4).any(|window| window == b"URI=") {
            assert!(client.read_buf(&mut response).await.unwrap() > 0);
        }
        let mut rest = [0; 512];
        let text = String::from_utf8_lossy(&response).into_owned();
        assert!(text.contains(&format!("GET /{number} ")), "{text}");
        let length = text
            .split("content-length: ")
            .nth(1)
            .unwrap()
            .split("\r\n")
            .next()
            .unwrap()
            .parse::<usize>()
            .unwrap();
        let head = text.find("\r\n\r\n").unwrap() + 4;
        let missing = (head + length).saturating_sub(response.len());
        client.read_exact(&mut rest[..missing]).await.unwrap();
    }
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
}

#[tokio::test]
async fn unfinished_upload_does_not_block_other_requests() {
    let opened = Arc::new(AtomicUsize::new(0));
    let counter = opened.clone();
    let app = apps::raw(move |mut stream| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move {
            let mut received = Vec::new();
            while stream.read_buf(&mut received).await.unwrap_or(0) > 0 {
                let early =
                    received.starts_with(b"POST /early ") && received.ends_with(b"\r\n\r\n");
                if early || received.ends_with(b"end") {
                    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                    stream.write_all(response).await.unwrap();
                    received.clear();
                }
            }
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let mut uploading = TcpStream::connect(pair.listen).await.unwrap();
    let head = b"POST /early HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n";
    uploading.write_all(head).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"ok") {
        assert!(uploading.read_buf(&mut response).await.unwrap() > 0);
    }
    for _ in 0..5 {
        let request =
            "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 3\r\n\r\nend";
        assert_eq!(echoed_request(&pair, request).await, "ok");
    }
    let opened = opened.load(Ordering::SeqCst);
    assert_eq!(opened, 2, "one for the upload, and one for all others");
}

#[tokio::test]
async fn head_and_empty_responses_keep_their_lengths() {
    let app = apps::http(|request| async move {
        let status = request.uri().path()[1..].parse::<u16>().unwrap();
        let body = if status == 200 { "hello" } else { "" };
        Response::builder()
            .status(status)
            .body(Full::new(Bytes::from(body)))
            .unwrap()
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let head = send_raw(
        pair.listen,
        "HEAD /200 HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        head.contains("content-length: 5\r\n") && head.ends_with("\r\n\r\n"),
        "{head}"
    );
    for status in [204, 304, 404] {
        let (actual, body) = get(pair.listen, &format!("/{status}")).await;
        assert_eq!((actual, body.as_str()), (status, ""));
    }
}

#[tokio::test]
async fn chunked_encoding_overrides_content_length() {
    let app = apps::raw(|mut stream| async move {
        stream.read_u8().await.unwrap();
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\ntransfer-encoding: chunked\r\n\r\n";
        let response = format!("{head}2\r\nok\r\n0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let request = "GET / HTTP/1.0\r\n\r\n";
    assert_eq!(echoed_request(&pair, request).await, "ok");
}

#[tokio::test]
async fn obsolete_response_header_syntax_is_repaired() {
    let app = apps::raw(|mut stream| async move {
        stream.read_u8().await.unwrap();
        let response = b"HTTP/1.1 200 OK\r\ncontent-length : 2\r\nmade by hand\r\nx-long: one,\r\n two\r\n\r\nok";
        stream.write_all(response).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let request = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let response = send_raw(pair.listen, request).await;
    assert!(response.contains("\r\nx-long: one, two\r\n"), "{response}");
    assert!(response.ends_with("\r\n\r\nok"), "{response}");
}

#[tokio::test]
async fn large_bodies_pass_both_ways_under_backpressure() {
    let app = apps::http(|request| async move {
        let body = http_body_util::BodyExt::collect(request.into_body())
            .await
            .unwrap()
            .to_bytes();
        Response::new(Full::new(body))
    });
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let body: Vec<u8> = (0..8_000_000_u32)
        .map(|number| (number / 7) as u8)
        .collect();
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let sent = body.clone();
    let writing = tokio::spawn(async move {
        write.write_all(head.as_bytes()).await.unwrap();
        write.write_all(&sent).await.unwrap();
        write
    });
    let mut response = Vec::new();
    read.read_to_end(&mut response).await.unwrap();
    writing.await.unwrap();
    assert!(
        response.ends_with(&body),
        "{} bytes came back",
        response.len()
    );
}

/// Starts a server that accepts an upgrade to `echo/1`, and then echoes.
pub(super) fn upgrade_server() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let head = String::from_utf8(head).unwrap().to_lowercase();
        let response = if head.starts_with("connect b.example:9 ") {
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
        } else if head.contains("upgrade: echo/1\r\n")
            && head.contains("connection: upgrade\r\n")
            && head.starts_with("get /chat ")
        {
            "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo/1\r\nsec-websocket-accept: x\r\n\r\nhello"
        } else {
            "HTTP/1.1 426 Upgrade Required\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno"
        };
        stream.write_all(response.as_bytes()).await.unwrap();
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    })
}

/// Opens a connection that is upgraded to `echo/1`.
pub(super) async fn open_upgraded(pair: &ProxyPair) -> TcpStream {
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request =
        b"GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\nhello") {
        assert!(client.read_buf(&mut response).await.unwrap() > 0);
    }
    client
}

pub(super) async fn assert_echoes(client: &mut TcpStream) {
    client.write_all(b"ping").await.unwrap();
    let mut echo = [0; 4];
    let reading = tokio::time::timeout(TEST_TIMEOUT, client.read_exact(&mut echo));
    reading.await.expect("no echo").unwrap();
    assert_eq!(&echo, b"ping");
}

#[tokio::test]
async fn websocket_outlives_the_route_timeout() {
    let pair = ProxyPair::new(upgrade_server(), Protocol::Http1).await;
    // Warm up the mesh connection, so that the next handshake is fast.
    assert_echoes(&mut open_upgraded(&pair).await).await;
    let mut timed = forward();
    timed.timeout = Some(Duration::from_millis(500));
    pair.route(vec![route(RouteAction::Forward(timed))]);
    let mut client = open_upgraded(&pair).await;
    let result = tokio::time::timeout(Duration::from_millis(700), client.readable()).await;
    assert!(result.is_err(), "the connection was closed");
    assert_echoes(&mut client).await;
}

#[tokio::test]
async fn a_websocket_and_a_connect_become_byte_streams() {
    let pair = ProxyPair::new(upgrade_server(), Protocol::Http1).await;
    let cases = [
        (
            "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\n\r\n",
            "HTTP/1.1 101 ",
            "hello",
        ),
        (
            "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 101 ",
            "hello",
        ),
        (
            "CONNECT b.example:9 HTTP/1.1\r\nhost: b.example:9\r\n\r\n",
            "HTTP/1.1 200 ",
            "",
        ),
    ];
    for (request, status, greeting) in cases {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !String::from_utf8_lossy(&response).contains(&format!("\r\n\r\n{greeting}")) {
            assert!(
                client.read_buf(&mut response).await.unwrap() > 0,
                "{}",
                response.escape_ascii()
            );
        }
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with(status), "{response}");
        assert_eq!(
            response.contains("upgrade: echo/1\r\n"),
            status.contains("101"),
            "{response}"
        );
        assert_echoes(&mut client).await;
        client.shutdown().await.unwrap();
        assert_eq!(
            client.read_buf(&mut Vec::new()).await.unwrap(),
            0,
            "the close is forwarded"
        );
    }
    let refused = send_raw(
        pair.listen,
        "GET /other HTTP/1.1\r\nhost: a\r\nconnection: upgrade, close\r\nupgrade: echo/1\r\n\r\n",
    )
    .await;
    assert!(
        refused.starts_with("HTTP/1.1 426 ") && refused.ends_with("no"),
        "{refused}"
    );
}

/// Starts a server that declines upgrades, and reports the offer in its response.
pub(super) fn declining_server() -> SocketAddr {
    apps::http(|request| async move {
        let offered = request.headers().get("upgrade");
        let offered = offered.map_or("nothing", |offered| offered.to_str().unwrap());
        let body = Full::new(Bytes::from(format!("offered {offered}!")));
        // Only sidecars may send this header.
        let response = Response::builder().header("maille-upgrade", "echo/1");
        response.body(body).unwrap()
    })
}

/// Offers several upgrades on one connection, and asserts that each is declined.
pub(super) async fn assert_declined(pair: &ProxyPair) {
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for (offered, seen) in [
        ("h2c", "nothing"),
        ("echo/1", "echo/1"),
        ("h2c, echo/1", "echo/1"),
    ] {
        let request = format!(
            "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade, HTTP2-Settings\r\nhttp2-settings: AAMAAABk\r\nupgrade: {offered}\r\n\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        let reading = async {
            while !response.ends_with(b"!") {
                assert!(client.read_buf(&mut response).await.unwrap() > 0);
            }
        };
        let result = tokio::time::timeout(TEST_TIMEOUT, reading).await;
        let response = String::from_utf8_lossy(&response).into_owned();
        assert!(result.is_ok(), "incomplete response: {response}");
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert!(
            response.ends_with(&format!("offered {seen}!")),
            "{response}"
        );
    }
}

#[tokio::test]
async fn declined_upgrade_returns_the_response() {
    let pair = ProxyPair::new(declining_server(), Protocol::Http1).await;
    assert_declined(&pair).await;
}

#[tokio::test]
async fn request_is_delivered_even_if_its_client_closes_at_once() {
    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |request| {
        sender.send(request.uri().to_string()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    for resets in [false, true] {
        let pair = ProxyPair::new(app, Protocol::Http1).await;
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        let request = b"POST /event HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n!";
        client.write_all(request).await.unwrap();
        if resets {
            proxy_core::util::net::reset_on_close(&client);
        }
        drop(client);
        let target = tokio::time::timeout(TEST_TIMEOUT, seen.recv()).await;
        assert_eq!(target.unwrap().unwrap(), "/event");
    }
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let requests = "POST /1 HTTP/1.1\r\ncontent-length: 1\r\n\r\n!\r\n\
                    POST /2 HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1\r\n!\r\n0\r\n\r\n\
                    GET /3 HTTP/1.1\r\nconnection: close\r\n\r\n";
    let responses = send_raw(pair.listen, requests).await;
    let lines: Vec<_> = responses
        .lines()
        .filter(|it| it.ends_with(" HTTP/1.1"))
        .collect();
    assert_eq!(
        lines,
        ["POST /1 HTTP/1.1", "POST /2 HTTP/1.1", "GET /3 HTTP/1.1"]
    );
}
