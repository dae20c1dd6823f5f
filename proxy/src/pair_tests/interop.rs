//! What an Envoy or a gRPC program does at the mesh port: plain HTTP and opaque bytes, the port in SNI.
#![allow(clippy::unwrap_used)]

use super::http1::declining;
use crate::net;
use crate::snapshot::{InboundPort, Protocol};
use crate::testing::apps::{self, LIMIT, eventually, mirror};
use crate::testing::pair::{CLIENT, Pair, SERVER};
use crate::tls::{self, DenyList, Form, Socket, TlsError};
use bytes::Bytes;
use h2::ext::Protocol as Extended;
use http::{Request, Version};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::client::TlsStream;

/// A connection with the client's certificate, without its proxy.
pub(super) async fn call(pair: &Pair, form: Form, port: u16) -> TlsStream<Socket> {
    let mesh = pair.client.shared.mesh.borrow().clone().unwrap();
    let client = mesh.client(&SERVER.into(), form).unwrap();
    connect(pair, client, port).await.unwrap()
}

/// The same with a configuration that may have sessions.
pub(super) async fn connect(
    pair: &Pair,
    client: Arc<ClientConfig>,
    port: u16,
) -> Result<TlsStream<Socket>, TlsError> {
    let stream = net::connect(pair.mesh, LIMIT).await.unwrap();
    tls::connect(&DenyList::default(), client, port, stream, LIMIT).await
}

/// Sends bytes, and reads until the other side ends the connection.
async fn ask(pair: &Pair, form: Form, port: u16, bytes: &str) -> String {
    let mut stream = call(pair, form, port).await;
    stream.write_all(bytes.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = Vec::new();
    let reading = tokio::time::timeout(LIMIT, stream.read_to_end(&mut answer));
    // A connection that is cut is an end, too.
    reading.await.expect("no end in time").ok();
    String::from_utf8_lossy(&answer).into_owned()
}

const GET: &str = "GET /a HTTP/1.1\r\nhost: api\r\nx-forwarded-client-cert: URI=forged\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn plain_http1_reaches_the_port_that_sni_names() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Http1).await;
    let answer = ask(&pair, Form::Http1, application.port(), GET).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(answer.contains("GET /a HTTP/1.1"), "{answer}");
    assert!(answer.contains(&format!("URI={CLIENT}")), "{answer}");
    assert!(!answer.contains("forged"), "{answer}");
}

#[tokio::test]
async fn a_path_that_no_rule_could_see_gets_to_no_application() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Http1).await;
    for target in ["GET admin", "GET *", "CONNECT /metrics"] {
        let request = format!("{target} HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n");
        let answer = ask(&pair, Form::Http1, application.port(), &request).await;
        assert!(answer.starts_with("HTTP/1.1 400"), "{target}: {answer}");
    }
}

#[tokio::test]
async fn plain_http2_reaches_the_port_that_sni_names() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Http2).await;
    let stream = call(&pair, Form::Http2, application.port()).await;
    let opened =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, driving) = opened.unwrap();
    tokio::spawn(driving);
    let request = Request::get("http://api.demo.mesh/b").body(Full::<Bytes>::default());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let seen = String::from_utf8_lossy(&body).into_owned();
    assert!(
        seen.starts_with("GET http://api.demo.mesh/b HTTP/2.0"),
        "{seen}"
    );
    assert!(seen.contains(&format!("URI={CLIENT}")), "{seen}");
}

#[tokio::test]
async fn who_declines_an_upgrade_is_heard_all_the_same() {
    let application = declining();
    let pair = Pair::new(application, Protocol::Http1).await;
    let offer =
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade, close\r\nupgrade: echo/1\r\n\r\n";
    let answer = ask(&pair, Form::Http1, application.port(), offer).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(answer.ends_with("offered echo/1!"), "{answer}");
}

#[tokio::test]
async fn no_upgrade_has_the_next_request_taken_for_its_body() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Http1).await;
    let stream = call(&pair, Form::Http2, application.port()).await;
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    eventually("the proxy's settings", || {
        client.is_extended_connect_protocol_enabled()
    })
    .await;
    let request = Request::connect("http://api.demo.mesh/chat")
        .version(Version::HTTP_2)
        .header("content-length", "4")
        .extension(Extended::from("echo/1"))
        .body(())
        .unwrap();
    let (response, _unsaid) = client.send_request(request, false).unwrap();
    let answered = tokio::time::timeout(LIMIT, response).await;
    let declined = answered.expect("the application waits for a body").unwrap();
    assert_eq!(declined.status(), 501);
}

#[tokio::test]
async fn opaque_bytes_pass_server_first_and_half_closed() {
    for protocol in [Protocol::Tcp, Protocol::Detect] {
        let application = apps::greeter();
        let pair = Pair::new(application, protocol).await;
        apps::half_close(call(&pair, Form::Opaque, application.port()).await).await;
        let open = ["inbound", r#"tls="mesh""#, CLIENT];
        assert_eq!(pair.server.count("maille_connections_total", &open), 1.0);
    }
}

#[tokio::test]
async fn http_that_comes_as_opaque_bytes_is_judged_as_http() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Detect).await;
    let answer = ask(&pair, Form::Opaque, application.port(), GET).await;
    assert!(answer.contains(&format!("URI={CLIENT}")), "{answer}");
    assert!(!answer.contains("forged"), "{answer}");
    // Known too late for that, it does not get there.
    let odd = GET.replace("GET", &"A".repeat(25));
    let answer = ask(&pair, Form::Opaque, application.port(), &odd).await;
    assert_eq!(answer, "");
}

#[tokio::test]
async fn who_is_not_allowed_is_refused_in_every_form() {
    let application = mirror();
    let pair = Pair::new(application, Protocol::Detect).await;
    pair.policy(|port: &mut InboundPort| port.default_deny = true);
    let answer = ask(&pair, Form::Http1, application.port(), GET).await;
    assert!(answer.starts_with("HTTP/1.1 403"), "{answer}");
    let answer = ask(&pair, Form::Opaque, application.port(), "bytes\n").await;
    assert_eq!(answer, "");
}

#[tokio::test]
async fn requests_end_with_the_callers_certificate_and_bytes_go_on() {
    let application = apps::raw(|mut stream| async move {
        let mut said = [0; 1_024];
        while let Ok(count @ 1..) = stream.read(&mut said).await {
            let answer: &[u8] = match said.starts_with(b"GET ") {
                true => b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
                false => &said[..count],
            };
            stream.write_all(answer).await.unwrap();
        }
    });
    let pair = Pair::new(application, Protocol::Detect).await;
    // Two connections are made with it first.
    let lasts = Duration::from_secs(5);
    let mesh = pair.authority.brief_mesh("demo", "web", lasts);
    let client = mesh.client(&SERVER.into(), Form::Opaque).unwrap();
    let port = application.port();
    let mut bytes = connect(&pair, client.clone(), port).await.unwrap();
    said_back(&mut bytes).await;
    let mut requests = connect(&pair, client, port).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    requests.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    let reading = tokio::time::timeout(LIMIT, requests.read_to_end(&mut answer));
    reading.await.expect("it takes requests for ever").ok();
    assert!(answer.starts_with(b"HTTP/1.1 200 "), "{answer:?}");
    said_back(&mut bytes).await;
}

async fn said_back(stream: &mut TlsStream<Socket>) {
    stream.write_all(b"bytes\n").await.unwrap();
    let mut echo = [0; 6];
    let reading = tokio::time::timeout(LIMIT, stream.read_exact(&mut echo));
    reading.await.expect("silence").unwrap();
    assert_eq!(&echo, b"bytes\n");
}
