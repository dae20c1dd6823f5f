//! Tests of a native client that calls Envoy or a proxyless gRPC application: the application's
//! protocol over mTLS.
#![allow(clippy::unwrap_used)]

use super::http1::{assert_declined, declining_server};
use crate::pair::{ProxyPair, endpoint};
use http::Request;
use parking_lot::Mutex;
use proxy_core::testing::apps::{self, echo_server, get};
use proxy_core::testing::{CLIENT, listener};
use proxy_rules::snapshot::{Endpoint, MeshProtocol, Protocol};
use proxy_wire::tls::{AcceptedTls, Alpn};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn interop_endpoint(application: SocketAddr, mesh_port: u16) -> Endpoint {
    let mut endpoint = endpoint(application, Some(mesh_port));
    endpoint.mesh.as_mut().unwrap().protocol = MeshProtocol::Plain;
    endpoint
}

/// Returns a pair whose client treats the server as an Envoy. A native mesh port accepts the same
/// protocols.
async fn pair(application: SocketAddr, protocol: Protocol) -> ProxyPair {
    let pair = ProxyPair::new(application, protocol).await;
    pair.endpoints(vec![interop_endpoint(application, pair.mesh.port())]);
    pair
}

#[tokio::test]
async fn http1_arrives_as_it_was_sent() {
    let pair = pair(echo_server(), Protocol::Http1).await;
    for _ in 0..2 {
        let (status, seen) = get(pair.listen, "/a").await;
        assert_eq!(status, 200, "{seen}");
        assert!(seen.starts_with("GET /a HTTP/1.1"), "{seen}");
        assert!(seen.contains(&format!("URI={CLIENT}")), "{seen}");
        assert!(!seen.contains("maille-port"), "{seen}");
    }
    // The second request reused the first one's connection.
    assert_eq!(
        pair.server
            .count("maille_tls_handshakes_total", &["server"]),
        1.0
    );
}

/// The ALPN protocol and SNI port of each connection.
type Handshakes = Arc<Mutex<Vec<(Alpn, Option<u16>)>>>;

/// Starts a TLS server with the service's certificate, which records each handshake.
fn fake_envoy(pair: &ProxyPair) -> (SocketAddr, Handshakes) {
    let listener = listener();
    let address = listener.local_addr().unwrap();
    let tls_context = pair.server.shared.tls_context.borrow().clone().unwrap();
    let seen = Handshakes::default();
    let recorded = seen.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let AcceptedTls {
                mut tls,
                alpn,
                port,
                ..
            } = tls_context.accept(stream).await.unwrap();
            recorded.lock().push((alpn, port));
            tokio::spawn(async move {
                let mut buffer = [0; 1];
                tls.read_exact(&mut buffer).await.ok();
                let response =
                    "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";
                tls.write_all(response.as_bytes()).await.ok();
                tls.shutdown().await.ok();
            });
        }
    });
    (address, seen)
}

#[tokio::test]
async fn alpn_is_the_applications_protocol_and_sni_its_port() {
    let application = apps::raw(|_| async {});
    for (protocol, alpn) in [
        (Protocol::Http1, Alpn::Http1),
        (Protocol::Http2, Alpn::Http2),
        (Protocol::Tcp, Alpn::Opaque),
    ] {
        let pair = ProxyPair::new(application, protocol).await;
        let (address, seen) = fake_envoy(&pair);
        pair.endpoints(vec![interop_endpoint(application, address.port())]);
        let mut stream = TcpStream::connect(pair.listen).await.unwrap();
        if alpn == Alpn::Http2 {
            let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            let request = Request::get("http://a/").body(()).unwrap();
            let (response, _) = client.send_request(request, true).unwrap();
            tokio::spawn(response);
        } else {
            let hello = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
            stream.write_all(hello).await.unwrap();
        }
        apps::eventually("a connection", || !seen.lock().is_empty()).await;
        let expected = (alpn, Some(application.port()));
        assert_eq!(seen.lock()[0], expected, "{protocol:?}");
    }
}

#[tokio::test]
async fn http2_arrives_as_it_was_sent() {
    let pair = pair(echo_server(), Protocol::Http2).await;
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://api.demo.mesh/b").body(()).unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    let mut body = response.await.unwrap().into_body();
    let seen = body.data().await.unwrap().unwrap();
    let seen = String::from_utf8_lossy(&seen).into_owned();
    let expected = "GET http://api.demo.mesh/b HTTP/2.0";
    assert!(seen.starts_with(expected), "{seen}");
    assert!(!seen.contains("maille-port"), "{seen}");
}

/// Accepts any upgrade, then echoes.
async fn accept_upgrade(mut stream: TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let response =
        b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
    stream.write_all(response).await.unwrap();
    let (mut reader, mut writer) = stream.split();
    tokio::io::copy(&mut reader, &mut writer).await.ok();
}

#[tokio::test]
async fn an_upgrade_becomes_a_byte_stream() {
    let pair = pair(apps::raw(accept_upgrade), Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{head:?}");
    client.write_all(b"ping").await.unwrap();
    let mut echo = [0; 4];
    client.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"ping");
}

#[tokio::test]
async fn declined_upgrade_returns_the_response() {
    let pair = pair(declining_server(), Protocol::Http1).await;
    assert_declined(&pair).await;
}

#[tokio::test]
async fn opaque_bytes_pass_server_first_and_half_closed() {
    for protocol in [Protocol::Tcp, Protocol::Detect] {
        let pair = pair(apps::greeter(), protocol).await;
        apps::half_close(TcpStream::connect(pair.listen).await.unwrap()).await;
        let open = ["outbound", r#"tls="mesh""#];
        assert_eq!(pair.client.count("maille_connections_total", &open), 1.0);
    }
}

#[tokio::test]
async fn wrong_identity_is_rejected_without_plaintext_fallback() {
    let application = echo_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let mut wrong = interop_endpoint(application, pair.mesh.port());
    wrong.mesh.as_mut().unwrap().identity = "spiffe://mesh.test/ns/demo/sa/other".into();
    pair.endpoints(vec![wrong]);
    let (status, response) = get(pair.listen, "/").await;
    assert_eq!(status, 503, "{response}");
}
