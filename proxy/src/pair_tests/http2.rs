//! HTTP/2 and gRPC through a pair: streams both ways, trailers, resets, failures as gRPC statuses.
#![allow(clippy::unwrap_used)]

use super::policy::redirected;
use crate::snapshot::{Mtls, Protocol};
use crate::testing::apps::{self, LIMIT, eventually};
use crate::testing::frames::{self, DATA, HEADERS, RST_STREAM, SETTINGS, frame};
use crate::testing::pair::{CLIENT, OUT, Pair, SERVER};
use bytes::Bytes;
use h2::client::SendRequest;
use h2::ext::Protocol as Extended;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

pub(super) async fn client(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(async move {
        // Ends with the test.
        connection.await.ok();
    });
    client
}

pub(super) fn call(path: &str) -> Request<()> {
    Request::post(format!("http://api.demo.mesh{path}"))
        .version(Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap()
}

pub(super) async fn next(body: &mut RecvStream) -> Option<Bytes> {
    let data = body.data().await?.unwrap();
    body.flow_control().release_capacity(data.len()).unwrap();
    Some(data)
}

fn status(trailers: &HeaderMap) -> &str {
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
        let answer = Full::new(Bytes::from(format!("{seen} {}", sent.len())));
        Response::new(answer.with_trailers(std::future::ready(Some(Ok(trailers)))))
    });
    for protocol in [Protocol::Grpc, Protocol::Detect] {
        let pair = Pair::new(app, protocol).await;
        let mut client = client(pair.listen).await;
        let (response, mut send) = client.send_request(call("/demo.Api/Get"), false).unwrap();
        send.send_data(Bytes::from_static(b"hello"), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        let seen = String::from_utf8(next(&mut body).await.unwrap().to_vec()).unwrap();
        let expected = format!(
            r#"HTTP/2.0 http://api.demo.mesh/demo.Api/Get Some("trailers") Some("By={SERVER};URI={CLIENT}") 5"#
        );
        assert_eq!(seen, expected);
        assert!(next(&mut body).await.is_none());
        assert_eq!(status(&body.trailers().await.unwrap().unwrap()), "5");
        for proxy in [&pair.client, &pair.server] {
            eventually("the call is counted", || {
                proxy.count("maille_grpc_responses_total", &[r#"grpc_status="5""#]) == 1.0
            })
            .await;
        }
    }
}

#[tokio::test]
async fn a_connection_ends_after_its_destination() {
    let pair = Pair::new(apps::mirror(), Protocol::Http2).await;
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let (response, _) = client.send_request(call("/"), true).unwrap();
    assert!(
        !response
            .await
            .unwrap()
            .headers()
            .contains_key("maille-error")
    );
    pair.client
        .change(|snapshot| drop(snapshot.listeners.remove(OUT)));
    let (response, _) = client.send_request(call("/"), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(response.headers()["maille-error"], "no_destination");
    let ended = tokio::time::timeout(LIMIT, connection).await;
    assert!(ended.is_ok(), "the client may go on with it");
}

#[tokio::test]
async fn both_directions_stream_at_the_same_time() {
    let app = apps::http(|request| async move { Response::new(request.into_body()) });
    let pair = Pair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(call("/echo"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    for number in 0..20_u8 {
        send.send_data(Bytes::from(vec![number; 100]), false)
            .unwrap();
        let mut echo = Vec::new();
        while echo.len() < 100 {
            echo.extend(next(&mut body).await.unwrap());
        }
        assert_eq!(echo, vec![number; 100]);
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("x-end", HeaderValue::from_static("1"));
    send.send_trailers(trailers.clone()).unwrap();
    assert!(next(&mut body).await.is_none());
    assert_eq!(body.trailers().await.unwrap().unwrap(), trailers);
}

#[tokio::test]
async fn many_streams_share_one_connection_between_the_proxies() {
    let app = apps::http(|request| async move { Response::new(request.into_body()) });
    let pair = Pair::new(app, Protocol::Http2).await;
    let client = client(pair.listen).await;
    let calls = (0..100_u8).map(|number| {
        let mut client = client.clone();
        async move {
            let (response, mut send) = client.send_request(call("/"), false).unwrap();
            send.send_data(Bytes::from(vec![number; 3_000]), true)
                .unwrap();
            let mut body = response.await.unwrap().into_body();
            let mut echo = Vec::new();
            while let Some(data) = next(&mut body).await {
                echo.extend(data);
            }
            assert_eq!(echo, vec![number; 3_000]);
        }
    });
    futures_util::future::join_all(calls).await;
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
}

#[tokio::test]
async fn whoever_has_an_application_end_a_connection_ends_no_other_peers_calls() {
    let (begun, go_on) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let told = (begun.clone(), go_on.clone());
    let app = apps::raw(move |stream| {
        let (begun, go_on) = told.clone();
        async move {
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                if request.uri().path() == "/end" {
                    return;
                }
                begun.notify_one();
                let go_on = go_on.clone();
                tokio::spawn(async move {
                    go_on.notified().await;
                    respond.send_response(Response::new(()), true).ok();
                });
            }
        }
    });
    let pair = Pair::new(app, Protocol::Http2).await;
    pair.policy(|port| port.mtls = Mtls::Permissive);
    let stranger = redirected(&pair, app).await;
    let ask = async |address: SocketAddr, path: &str| {
        let request = Request::post(format!("http://api.demo.mesh{path}"));
        let request = request.version(Version::HTTP_2).body(()).unwrap();
        let mut client = client(address).await;
        let (response, _) = client.send_request(request, true).unwrap();
        let answered = tokio::time::timeout(LIMIT, response).await;
        answered.expect("no answer in time").unwrap().status()
    };
    let end = async {
        begun.notified().await;
        let ended = ask(stranger, "/end").await;
        go_on.notify_one();
        ended
    };
    let (answered, ended) = tokio::join!(ask(pair.listen, "/"), end);
    assert_eq!((answered.as_u16(), ended.as_u16()), (200, 503));
}

#[tokio::test]
async fn a_program_has_hundreds_of_calls_on_its_one_connection() {
    let (started, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        started.send(()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    let pair = Pair::new(app, Protocol::Http2).await;
    let client = client(pair.listen).await;
    let open = |_| client.clone().send_request(call("/"), true).unwrap();
    let _calls: Vec<_> = (0..300).map(open).collect();
    for number in 0..300 {
        let next = tokio::time::timeout(LIMIT, begun.recv()).await;
        assert!(next.is_ok(), "only {number} have begun");
    }
}

#[tokio::test]
async fn a_call_that_the_client_cancels_is_cancelled_at_the_application() {
    struct Dropped(tokio::sync::mpsc::UnboundedSender<()>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.send(()).ok();
        }
    }
    let (sender, mut dropped) = tokio::sync::mpsc::unbounded_channel();
    let (started, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        let (dropped, started) = (Dropped(sender.clone()), started.clone());
        async move {
            started.send(()).unwrap();
            std::future::pending::<()>().await;
            drop(dropped);
            Response::new(Full::new(Bytes::new()))
        }
    });
    let pair = Pair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(call("/"), false).unwrap();
    begun.recv().await.unwrap();
    send.send_reset(Reason::CANCEL);
    dropped.recv().await.unwrap();
    assert_eq!(response.await.unwrap_err().reason(), Some(Reason::CANCEL));
}

/// Answers a call with one message. When it is told to it sends `last`, and ends its connection.
async fn break_off(mut stream: TcpStream, told: Arc<Notify>, last: Vec<u8>) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    while frames::next(&mut stream).await.unwrap().0 != HEADERS {}
    // 200 is in HPACK's static table, and so is the name `content-type`.
    let head = [&[0x88, 0x0f, 0x10, 16][..], b"application/grpc"].concat();
    let answer = [frame(HEADERS, 0x4, 1, &head), frame(DATA, 0, 1, b"one")];
    stream.write_all(&answer.concat()).await.unwrap();
    told.notified().await;
    stream.write_all(&last).await.unwrap();
    stream.shutdown().await.unwrap();
    // Whoever calls may be gone first.
    stream.read_to_end(&mut Vec::new()).await.ok();
}

#[tokio::test]
async fn a_call_that_its_server_breaks_off_is_not_the_callers_doing() {
    let reason = Reason::ENHANCE_YOUR_CALM;
    let reset = frame(RST_STREAM, 0, 1, &u32::from(reason).to_be_bytes());
    for last in [Vec::new(), reset] {
        let (go_on, is_reset) = (Arc::new(Notify::new()), !last.is_empty());
        let told = go_on.clone();
        let app = apps::raw(move |stream| break_off(stream, told.clone(), last.clone()));
        let pair = Pair::new(app, Protocol::Http2).await;
        let mut client = client(pair.listen).await;
        let (response, _) = client.send_request(call("/watch"), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(next(&mut body).await.unwrap(), "one");
        go_on.notify_one();
        if is_reset {
            let error = body.data().await.unwrap().unwrap_err();
            assert_eq!(error.reason(), Some(reason));
        } else {
            assert!(next(&mut body).await.is_none());
            assert_eq!(status(&body.trailers().await.unwrap().unwrap()), "14");
        }
    }
}

/// Waits until both proxies have counted the call so.
async fn is_cancelled(pair: &Pair) {
    for proxy in [&pair.client, &pair.server] {
        eventually("the call is counted", || {
            proxy.count("maille_grpc_responses_total", &[r#"grpc_status="1""#]) == 1.0
        })
        .await;
    }
}

#[tokio::test]
async fn a_call_that_its_client_ends_is_no_failure() {
    let app = apps::raw(|stream| break_off(stream, Arc::default(), Vec::new()));
    let pair = Pair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (response, mut send) = client.send_request(call("/watch"), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(next(&mut body).await.unwrap(), "one");
    send.send_reset(Reason::CANCEL);
    is_cancelled(&pair).await;
}

#[tokio::test]
async fn a_call_that_its_client_ends_before_an_answer_is_no_failure() {
    let (started, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        started.send(()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    let pair = Pair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let (_response, mut send) = client.send_request(call("/watch"), false).unwrap();
    begun.recv().await.unwrap();
    send.send_reset(Reason::CANCEL);
    is_cancelled(&pair).await;
}

#[tokio::test]
async fn grpc_clients_hear_of_failures_in_their_own_words() {
    let pair = Pair::new(apps::mirror(), Protocol::Grpc).await;
    pair.endpoints(vec![]);
    let mut client = client(pair.listen).await;
    let (response, _) = client.send_request(call("/"), true).unwrap();
    let response = response.await.unwrap();
    assert_eq!(
        (response.status().as_u16(), status(response.headers())),
        (200, "14")
    );
    assert_eq!(response.headers()["maille-error"], "no_endpoint");
}

#[tokio::test]
async fn http1_and_http2_meet_where_a_port_declares_its_protocol() {
    let pair = Pair::new(apps::mirror(), Protocol::Detect).await;
    pair.policy(|port| port.protocol = Protocol::Http1);
    let mut client = client(pair.listen).await;
    let mut request = call("/down");
    request
        .headers_mut()
        .append("cookie", HeaderValue::from_static("a=1"));
    request
        .headers_mut()
        .append("cookie", HeaderValue::from_static("b=2"));
    let (response, mut send) = client.send_request(request, false).unwrap();
    send.send_data(Bytes::from_static(b"x"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next(&mut body).await.unwrap().to_vec()).unwrap();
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
    let pair = Pair::new(apps::mirror(), Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    let mut request = call("/");
    let headers = request.headers_mut();
    headers.insert("host", HeaderValue::from_static("other.example"));
    headers.append("cookie", HeaderValue::from_static("a=1"));
    headers.append("cookie", HeaderValue::from_static("b=2"));
    let (response, _) = client.send_request(request, true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next(&mut body).await.unwrap().to_vec()).unwrap();
    assert!(seen.contains("\ncookie: a=1; b=2\n"), "{seen}");
    assert!(!seen.contains("other.example"), "{seen}");
}

#[tokio::test]
async fn a_get_that_ends_in_a_frame_of_its_own_has_no_body() {
    let pair = Pair::new(apps::mirror(), Protocol::Http1).await;
    let mut client = client(pair.listen).await;
    for said in ["", "hello"] {
        let request = Request::get("http://api.demo.mesh/").version(Version::HTTP_2);
        let request = request.body(()).unwrap();
        let (response, mut send) = client.send_request(request, false).unwrap();
        send.send_data(Bytes::from_static(said.as_bytes()), true)
            .unwrap();
        let mut body = response.await.unwrap().into_body();
        let seen = String::from_utf8(next(&mut body).await.unwrap().to_vec()).unwrap();
        let announced = seen.contains("\ntransfer-encoding: chunked\n");
        assert_eq!(announced, !said.is_empty(), "{seen}");
        assert!(seen.ends_with(&format!("\n{said}")), "{seen}");
    }
}

#[tokio::test]
async fn requests_keep_their_version_at_a_port_that_takes_both() {
    let pair = Pair::new(apps::mirror(), Protocol::Detect).await;
    pair.policy(|port| port.protocol = Protocol::Http);
    let (_, seen) = apps::get(pair.listen, "/").await;
    assert!(seen.starts_with("GET / HTTP/1.1\n"), "{seen}");
    let mut client = client(pair.listen).await;
    let (response, _) = client.send_request(call("/"), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = String::from_utf8(next(&mut body).await.unwrap().to_vec()).unwrap();
    assert!(
        seen.starts_with("POST http://api.demo.mesh/ HTTP/2.0\n"),
        "{seen}"
    );
}

/// Agrees to `echo/1`, and answers whoever asks for something else.
async fn agree(mut stream: TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    let agreed = head.starts_with("GET /chat ") && head.contains("upgrade: echo/1\r\n");
    let answer = match agreed {
        true => "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\r\n",
        false => "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
    };
    stream.write_all(answer.as_bytes()).await.unwrap();
    let (mut read, mut write) = stream.split();
    tokio::io::copy(&mut read, &mut write).await.ok();
}

#[tokio::test]
async fn an_extended_connect_succeeds_only_where_the_application_agrees() {
    let pair = Pair::new(apps::raw(agree), Protocol::Detect).await;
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
            assert_eq!(next(&mut response.into_body()).await.unwrap(), "ping");
        }
    }
}
