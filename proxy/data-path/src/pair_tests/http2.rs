//! Tests of HTTP/2 and gRPC through a pair: bidirectional streams, trailers, resets and gRPC error
//! statuses.
#![allow(clippy::unwrap_used)]

use super::policy::redirected;
use crate::pair::ProxyPair;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::ext::Protocol as Extended;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, eventually};
use proxy_core::testing::{CLIENT, OUT, SERVER};
use proxy_rules::snapshot::{MtlsMode, Protocol};
use proxy_wire::testing::frames::{self, DATA, HEADERS, RST_STREAM, SETTINGS, frame};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

pub(super) async fn client(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(async move {
        // The task ends with the test.
        connection.await.ok();
    });
    client
}

pub(super) fn grpc_request(path: &str) -> Request<()> {
    Request::post(format!("http://api.demo.mesh{path}"))
        .version(Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap()
}

pub(super) async fn next_data(body: &mut RecvStream) -> Option<Bytes> {
    let data = body.data().await?.unwrap();
    body.flow_control().release_capacity(data.len()).unwrap();
    Some(data)
}

fn grpc_status(trailers: &HeaderMap) -> &str {
    trailers.get("grpc-status").unwrap().to_str().unwrap()
}

#[tokio::test]
async fn a_unary_call_keeps_its_authority_and_trailers() {
    let app = apps::http(|request| async move {
        let (parts, body) = request.into_parts();
        let header = |name: &str| {
            parts
                .headers
                .get(name)
                .map(|value| value.to_str().unwrap().to_owned())
        };
        let seen = format!(
            "{:?} {} {:?} {:?}",
            parts.version,
            parts.uri,
            header("te"),
            header("x-forwarded-client-cert")
        );
        let sent = body.collect().await.unwrap().to_bytes();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("5"));
        let reply = Full::new(Bytes::from(format!("{seen} {}", sent.len())));
        Response::new(reply.with_trailers(std::future::ready(Some(Ok(trailers)))))
    });
    for protocol in [Protocol::Grpc, Protocol::Detect] {
        let pair = ProxyPair::new(app, protocol).await;
        let mut client = client(pair.listen).await;
        let (response, mut send) = client
            .send_request(grpc_request("/demo.Api/Get"), false)
            .unwrap();
        send.send_data(Bytes::from_static(b"hello"), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        let seen = String::from_utf8(next_data(&mut body).await.unwrap().to_vec()).unwrap();
        let expected = format!(
            r#"HTTP/2.0 http://api.demo.mesh/demo.Api/Get Some("trailers") Some("By={SERVER};URI={CLIENT}") 5"#
        );
        assert_eq!(seen, expected);
        assert!(next_data(&mut body).await.is_none());
        assert_eq!(grpc_status(&body.trailers().await.unwrap().unwrap()), "5");
        for proxy in [&pair.client, &pair.server] {
            eventually("the RPC is counted", || {
                proxy.count("maille_grpc_responses_total", &[r#"grpc_status="5""#]) == 1.0
            })
            .await;
        }
    }
}

#[tokio::test]
async fn connection_closes_when_its_destination_is_removed() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Http2).await;
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    assert!(
        !response
            .await
            .unwrap()
            .headers()
            .contains_key("maille-error")
    );
    pair.client
        .change(|snapshot| drop(snapshot.listeners.remove(OUT)));
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(response.headers()["maille-error"], "no_destination");
    let ended = tokio::time::timeout(TEST_TIMEOUT, connection).await;
    assert!(ended.is_ok(), "the connection is still open");
}

#[tokio::test]
async fn both_directions_stream_at_the_same_time() {
    let app = apps::http(|request| async move { Response::new(request.into_body()) });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(grpc_request("/echo"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    for number in 0..20_u8 {
        send.send_data(Bytes::from(vec![number; 100]), false)
            .unwrap();
        let mut echo = Vec::new();
        while echo.len() < 100 {
            echo.extend(next_data(&mut body).await.unwrap());
        }
        assert_eq!(echo, vec![number; 100]);
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("x-end", HeaderValue::from_static("1"));
    send.send_trailers(trailers.clone()).unwrap();
    assert!(next_data(&mut body).await.is_none());
    assert_eq!(body.trailers().await.unwrap().unwrap(), trailers);
}

#[tokio::test]
async fn many_streams_share_one_connection_between_the_proxies() {
    let app = apps::http(|request| async move { Response::new(request.into_body()) });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let client = client(pair.listen).await;
    let calls = (0..100_u8).map(|number| {
        let mut client = client.clone();
        async move {
            let (response, mut send) = client.send_request(grpc_request("/"), false).unwrap();
            send.send_data(Bytes::from(vec![number; 3_000]), true)
                .unwrap();
            let mut body = response.await.unwrap().into_body();
            let mut echo = Vec::new();
            while let Some(data) = next_data(&mut body).await {
                echo.extend(data);
            }
            assert_eq!(echo, vec![number; 3_000]);
        }
    });
    futures_util::future::join_all(calls).await;
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
}

#[tokio::test]
async fn one_peer_cannot_close_another_peers_upstream_connection() {
    let (received, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let signals = (received.clone(), resume.clone());
    let app = apps::raw(move |stream| {
        let (received, resume) = signals.clone();
        async move {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                if request.uri().path() == "/end" {
                    return;
                }
                received.notify_one();
                let resume = resume.clone();
                tokio::spawn(async move {
                    resume.notified().await;
                    respond.send_response(Response::new(()), true).ok();
                });
            }
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    pair.policy(|port| port.mtls = MtlsMode::Permissive);
    let unmeshed = redirected(&pair, app).await;
    let send = async |address: SocketAddr, path: &str| {
        let request = Request::post(format!("http://api.demo.mesh{path}"));
        let request = request.version(Version::HTTP_2).body(()).unwrap();
        let mut client = client(address).await;
        let (response, _) = client.send_request(request, true).unwrap();
        let result = tokio::time::timeout(TEST_TIMEOUT, response).await;
        result.expect("no response in time").unwrap().status()
    };
    let end = async {
        received.notified().await;
        let ended = send(unmeshed, "/end").await;
        resume.notify_one();
        ended
    };
    let (result, ended) = tokio::join!(send(pair.listen, "/"), end);
    assert_eq!((result.as_u16(), ended.as_u16()), (200, 503));
}

#[tokio::test]
async fn one_connection_carries_hundreds_of_concurrent_rpcs() {
    let (started, mut received) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        started.send(()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let client = client(pair.listen).await;
    let open = |_| {
        client
            .clone()
            .send_request(grpc_request("/"), true)
            .unwrap()
    };
    let _calls: Vec<_> = (0..300).map(open).collect();
    for number in 0..300 {
        let next = tokio::time::timeout(TEST_TIMEOUT, received.recv()).await;
        assert!(next.is_ok(), "only {number} have begun");
    }
}

#[tokio::test]
async fn client_cancellation_reaches_the_application() {
    struct Dropped(tokio::sync::mpsc::UnboundedSender<()>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.send(()).ok();
        }
    }
    let (sender, mut dropped) = tokio::sync::mpsc::unbounded_channel();
    let (started, mut received) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        let (dropped, started) = (Dropped(sender.clone()), started.clone());
        async move {
            started.send(()).unwrap();
            std::future::pending::<()>().await;
            drop(dropped);
            Response::new(Full::new(Bytes::new()))
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(grpc_request("/"), false).unwrap();
    received.recv().await.unwrap();
    send.send_reset(Reason::CANCEL);
    dropped.recv().await.unwrap();
    assert_eq!(response.await.unwrap_err().reason(), Some(Reason::CANCEL));
}

/// Responds to an RPC with one message. Once notified, sends `last` and closes the connection.
async fn respond_then_close(mut stream: TcpStream, trigger: Arc<Notify>, last: Vec<u8>) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    while frames::next(&mut stream).await.unwrap().0 != HEADERS {}
    // 200 is in HPACK's static table, and so is the name `content-type`.
    let head = [&[0x88, 0x0f, 0x10, 16][..], b"application/grpc"].concat();
    let response = [frame(HEADERS, 0x4, 1, &head), frame(DATA, 0, 1, b"one")];
    stream.write_all(&response.concat()).await.unwrap();
    trigger.notified().await;
    stream.write_all(&last).await.unwrap();
    stream.shutdown().await.unwrap();
    // The client may close first.
    stream.read_to_end(&mut Vec::new()).await.ok();
}

#[tokio::test]
async fn rpc_aborted_by_the_server_is_not_reported_as_cancelled() {
    let reason = Reason::ENHANCE_YOUR_CALM;
    let reset = frame(RST_STREAM, 0, 1, &u32::from(reason).to_be_bytes());
    for last in [Vec::new(), reset] {
        let (resume, is_reset) = (Arc::new(Notify::new()), !last.is_empty());
        let trigger = resume.clone();
        let app =
            apps::raw(move |stream| respond_then_close(stream, trigger.clone(), last.clone()));
        let pair = ProxyPair::new(app, Protocol::Http2).await;
        let mut client = client(pair.listen).await;
        let (response, _) = client.send_request(grpc_request("/watch"), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(next_data(&mut body).await.unwrap(), "one");
        resume.notify_one();
        if is_reset {
            let error = body.data().await.unwrap().unwrap_err();
            assert_eq!(error.reason(), Some(reason));
        } else {
            assert!(next_data(&mut body).await.is_none());
            assert_eq!(grpc_status(&body.trailers().await.unwrap().unwrap()), "14");
        }
    }
}

/// Waits until both proxies have counted the RPC as cancelled.
async fn assert_cancelled(pair: &ProxyPair) {
    for proxy in [&pair.client, &pair.server] {
        eventually("the RPC is counted", || {
            proxy.count("maille_grpc_responses_total", &[r#"grpc_status="1""#]) == 1.0
        })
        .await;
    }
}

#[tokio::test]
async fn rpc_cancelled_by_the_client_is_not_a_failure() {
    let app = apps::raw(|stream| respond_then_close(stream, Arc::default(), Vec::new()));
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(grpc_request("/watch"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(next_data(&mut body).await.unwrap(), "one");
    send.send_reset(Reason::CANCEL);
    assert_cancelled(&pair).await;
}

#[tokio::test]
async fn rpc_cancelled_before_the_response_is_not_a_failure() {
    let (started, mut received) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        started.send(()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (_response, mut send) = client.send_request(grpc_request("/watch"), false).unwrap();
    received.recv().await.unwrap();
    send.send_reset(Reason::CANCEL);
    assert_cancelled(&pair).await;
}

#[tokio::test]
async fn grpc_clients_get_failures_as_grpc_statuses() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Grpc).await;
    pair.endpoints(vec![]);
    let mut client = client(pair.listen).await;
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(
        (response.status().as_u16(), grpc_status(response.headers())),
        (200, "14")
    );
    assert_eq!(response.headers()["maille-error"], "no_endpoint");
}

#[tokio::test]
async fn version_is_converted_to_the_ports_declared_protocol() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Detect).await;
    pair.policy(|port| port.protocol = Protocol::Http1);
    let mut client = client(pair.listen).await;
    let mut request = grpc_request("/down");
    request
        .headers_mut()
        .append("cookie", HeaderValue::from_static("a=1"));
    request
        .headers_mut()
        .append("cookie", HeaderValue::from_static("b=2"));
    let (response, mut send) = client.send_request(request, false).unwrap();
    send.send_data(Bytes::from_static(b"x"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next_data(&mut body).await.unwrap().to_vec()).unwrap();
    assert!(seen.starts_with("POST /down HTTP/1.1\n"), "{seen}");
    assert!(
        seen.contains("\ncookie: a=1; b=2\n") && seen.contains("\nhost: api.demo.mesh\n"),
        "{seen}"
    );
    pair.policy(|port| port.protocol = Protocol::Http2);
    let (status, seen) = apps::get(pair.listen, "/up").await;
    assert_eq!(status, 200);
    assert!(
        seen.starts_with("GET http://api.demo.mesh/up HTTP/2.0\n"),
        "{seen}"
    );
}

#[tokio::test]
async fn a_request_has_one_host_and_one_line_of_cookies() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let mut request = grpc_request("/");
    let headers = request.headers_mut();
    headers.insert("host", HeaderValue::from_static("other.example"));
    headers.append("cookie", HeaderValue::from_static("a=1"));
    headers.append("cookie", HeaderValue::from_static("b=2"));
    let (response, _) = client.send_request(request, true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next_data(&mut body).await.unwrap().to_vec()).unwrap();
    assert!(seen.contains("\ncookie: a=1; b=2\n"), "{seen}");
    assert!(!seen.contains("other.example"), "{seen}");
}

#[tokio::test]
async fn get_with_an_empty_data_frame_has_no_body() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Http1).await;
    let mut client = client(pair.listen).await;
    for payload in ["", "hello"] {
        let request = Request::get("http://api.demo.mesh/").version(Version::HTTP_2);
        let request = request.body(()).unwrap();
        let (response, mut send) = client.send_request(request, false).unwrap();
        send.send_data(Bytes::from_static(payload.as_bytes()), true)
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        let seen = String::from_utf8(next_data(&mut body).await.unwrap().to_vec()).unwrap();
        let announced = seen.contains("\ntransfer-encoding: chunked\n");
        assert_eq!(announced, !payload.is_empty(), "{seen}");
        assert!(seen.ends_with(&format!("\n{payload}")), "{seen}");
    }
}

#[tokio::test]
async fn requests_keep_their_version_at_a_port_that_accepts_both() {
    let pair = ProxyPair::new(apps::echo_server(), Protocol::Detect).await;
    pair.policy(|port| port.protocol = Protocol::Http);
    let (_, seen) = apps::get(pair.listen, "/").await;
    assert!(seen.starts_with("GET / HTTP/1.1\n"), "{seen}");
    let mut client = client(pair.listen).await;
    let (response, _) = client.send_request(grpc_request("/"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next_data(&mut body).await.unwrap().to_vec()).unwrap();
    assert!(
        seen.starts_with("POST http://api.demo.mesh/ HTTP/2.0\n"),
        "{seen}"
    );
}

/// Accepts an upgrade to `echo/1`, and responds 200 to any other request.
async fn accept_upgrade(mut stream: TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    let is_accepted = head.starts_with("GET /chat ") && head.contains("upgrade: echo/1\r\n");
    let response = if is_accepted {
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\r\n"
    } else {
        "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
    };
    stream.write_all(response.as_bytes()).await.unwrap();
    let (mut read, mut write) = stream.split();
    tokio::io::copy(&mut read, &mut write).await.ok();
}

#[tokio::test]
async fn extended_connect_succeeds_only_if_the_application_accepts() {
    let pair = ProxyPair::new(apps::raw(accept_upgrade), Protocol::Detect).await;
    pair.policy(|port| port.protocol = Protocol::Http1);
    let mut client = client(pair.listen).await;
    eventually("the proxy's settings", || {
        client.is_extended_connect_protocol_enabled()
    })
    .await;
    for (protocol, expected) in [("echo/1", 200), ("else", 501), ("else, H2C", 400)] {
        let request = Request::connect("http://api.demo.mesh/chat")
            .version(Version::HTTP_2)
            .header("maille-method", "DELETE")
            .extension(Extended::from(protocol))
            .body(())
            .unwrap();
        let (response, mut send) = client.send_request(request, false).unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.status(), expected, "{protocol}");
        assert!(!response.headers().contains_key("maille-upgrade"));
        if expected == 200 {
            send.send_data(Bytes::from_static(b"ping"), true).unwrap();
            assert_eq!(next_data(&mut response.into_body()).await.unwrap(), "ping");
        }
    }
}
