//! Tests of Envoy and proxyless gRPC clients at the mesh port: plain HTTP and opaque bytes, with
//! the target port in SNI.
#![allow(clippy::unwrap_used)]

use super::http1::declining_server;
use crate::pair::ProxyPair;
use bytes::Bytes;
use h2::ext::Protocol as Extended;
use http::{Request, Version};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server, eventually};
use proxy_core::testing::{CLIENT, SERVER};
use proxy_core::util::net;
use proxy_rules::snapshot::{InboundPort, Protocol};
use proxy_wire::tls;
use proxy_wire::tls::{AbortableSocket, Alpn, DenyList, TlsError};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::client::TlsStream;

/// Connects with the client's certificate, bypassing its proxy.
pub(super) async fn connect_as_client(
    pair: &ProxyPair,
    alpn: Alpn,
    port: u16,
) -> TlsStream<AbortableSocket> {
    let tls_context = pair.client.shared.tls_context.borrow().clone().unwrap();
    let client = tls_context.client_config(&SERVER.into(), alpn).unwrap();
    connect(pair, client, port).await.unwrap()
}

/// Connects with the given TLS config, which may have resumable sessions.
pub(super) async fn connect(
    pair: &ProxyPair,
    client: Arc<ClientConfig>,
    port: u16,
) -> Result<TlsStream<AbortableSocket>, TlsError> {
    let stream = net::connect(pair.mesh, TEST_TIMEOUT).await.unwrap();
    tls::connect(
        &DenyList::default(),
        client,
        ("", port),
        stream,
        TEST_TIMEOUT,
    )
    .await
}

/// Sends bytes, and reads until the server closes the connection.
async fn exchange(pair: &ProxyPair, alpn: Alpn, port: u16, bytes: &str) -> String {
    let mut stream = connect_as_client(pair, alpn, port).await;
    stream.write_all(bytes.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut response = Vec::new();
    let reading = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut response));
    // A reset also counts as a close.
    reading
        .await
        .expect("the connection did not close in time")
        .ok();
    String::from_utf8_lossy(&response).into_owned()
}

const GET: &str = "GET /a HTTP/1.1\r\nhost: api\r\nx-forwarded-client-cert: URI=forged\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn plain_http1_reaches_the_port_that_sni_names() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let response = exchange(&pair, Alpn::Http1, application.port(), GET).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.contains("GET /a HTTP/1.1"), "{response}");
    assert!(response.contains(&format!("URI={CLIENT}")), "{response}");
    assert!(!response.contains("forged"), "{response}");
}

#[tokio::test]
async fn target_that_rules_cannot_match_is_rejected() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    for target in ["GET admin", "GET *", "CONNECT /metrics"] {
        let request = format!("{target} HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n");
        let response = exchange(&pair, Alpn::Http1, application.port(), &request).await;
        assert!(response.starts_with("HTTP/1.1 400"), "{target}: {response}");
    }
}

#[tokio::test]
async fn plain_http2_reaches_the_port_that_sni_names() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http2).await;
    let stream = connect_as_client(&pair, Alpn::Http2, application.port()).await;
    let opened =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = opened.unwrap();
    tokio::spawn(connection);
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
async fn declined_upgrade_returns_the_response() {
    let application = declining_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let offer =
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade, close\r\nupgrade: echo/1\r\n\r\n";
    let response = exchange(&pair, Alpn::Http1, application.port(), offer).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.ends_with("offered echo/1!"), "{response}");
}

#[tokio::test]
async fn upgrade_with_a_length_does_not_consume_the_next_request() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let stream = connect_as_client(&pair, Alpn::Http2, application.port()).await;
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
    let (response, _body) = client.send_request(request, false).unwrap();
    let result = tokio::time::timeout(TEST_TIMEOUT, response).await;
    let declined = result.expect("the application waits for a body").unwrap();
    assert_eq!(declined.status(), 501);
}

#[tokio::test]
async fn opaque_bytes_pass_server_first_and_half_closed() {
    for protocol in [Protocol::Tcp, Protocol::Detect] {
        let application = apps::greeter();
        let pair = ProxyPair::new(application, protocol).await;
        apps::half_close(connect_as_client(&pair, Alpn::Opaque, application.port()).await).await;
        let open = ["inbound", r#"tls="mesh""#, CLIENT];
        assert_eq!(pair.server.count("maille_connections_total", &open), 1.0);
    }
}

#[tokio::test]
async fn http_sent_as_opaque_bytes_is_authorized_as_http() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Detect).await;
    let response = exchange(&pair, Alpn::Opaque, application.port(), GET).await;
    assert!(response.contains(&format!("URI={CLIENT}")), "{response}");
    assert!(!response.contains("forged"), "{response}");
    // A request that is detected too late does not reach the application.
    let long_method = GET.replace("GET", &"A".repeat(25));
    let response = exchange(&pair, Alpn::Opaque, application.port(), &long_method).await;
    assert_eq!(response, "");
}

#[tokio::test]
async fn denied_client_is_rejected_with_every_alpn() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Detect).await;
    pair.policy(|port: &mut InboundPort| port.default_deny = true);
    let response = exchange(&pair, Alpn::Http1, application.port(), GET).await;
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    let response = exchange(&pair, Alpn::Opaque, application.port(), "bytes\n").await;
    assert_eq!(response, "");
}

#[tokio::test]
async fn certificate_expiry_closes_http_but_not_opaque_connections() {
    let application = apps::raw(|mut stream| async move {
        let mut buffer = [0; 1_024];
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            let response: &[u8] = if buffer.starts_with(b"GET ") {
                b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
            } else {
                &buffer[..count]
            };
            stream.write_all(response).await.unwrap();
        }
    });
    let pair = ProxyPair::new(application, Protocol::Detect).await;
    // The certificate must last long enough to open two connections.
    let lifetime = Duration::from_secs(5);
    let tls_context = pair
        .authority
        .short_lived_tls_context("demo", "web", lifetime);
    let client = tls_context
        .client_config(&SERVER.into(), Alpn::Opaque)
        .unwrap();
    let port = application.port();
    let mut bytes = connect(&pair, client.clone(), port).await.unwrap();
    assert_echoes(&mut bytes).await;
    let mut requests = connect(&pair, client, port).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    requests.write_all(request).await.unwrap();
    let mut response = Vec::new();
    let reading = tokio::time::timeout(TEST_TIMEOUT, requests.read_to_end(&mut response));
    reading
        .await
        .expect("the connection outlived the certificate")
        .ok();
    assert!(response.starts_with(b"HTTP/1.1 200 "), "{response:?}");
    assert_echoes(&mut bytes).await;
}

async fn assert_echoes(stream: &mut TlsStream<AbortableSocket>) {
    stream.write_all(b"bytes\n").await.unwrap();
    let mut echo = [0; 6];
    let reading = tokio::time::timeout(TEST_TIMEOUT, stream.read_exact(&mut echo));
    reading.await.expect("no echo in time").unwrap();
    assert_eq!(&echo, b"bytes\n");
}
