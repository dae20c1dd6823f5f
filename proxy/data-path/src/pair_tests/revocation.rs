//! Tests of certificate revocation: either end rejects a revoked peer, and closes its open
//! connections.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, TestProxy};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server, get};
use proxy_core::testing::{CLIENT, SERVER};
use proxy_rules::snapshot::Roots;
use proxy_rules::snapshot::{Protocol, Revocations};
use proxy_wire::tls::{Alpn, resumed};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::interop::connect;

/// Starts an echo server.
fn echo() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    })
}

/// Sets a proxy's deny list, and returns the number of connections that this closes.
fn revoke(proxy: &TestProxy, identities: &[&str]) -> usize {
    let revoked = Revocations {
        identities: identities.iter().map(|&id| id.into()).collect(),
        ..Revocations::default()
    };
    let tls_context = proxy.shared.tls_context.borrow().clone().unwrap();
    tls_context.deny_list().replace(Arc::new(Roots {
        names: proxy_rules::snapshot::DomainNames::default(),
        trust_domain: "mesh.test".into(),
        certificates: Vec::new(),
        revoked: Arc::new(revoked),
        peered: Default::default(),
    }))
}

/// Reads at most one byte, with a timeout.
async fn read_byte(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<usize> {
    let mut buffer = [0; 1];
    let reading = tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut buffer));
    reading
        .await
        .expect("the connection neither sent data nor closed")
}

async fn assert_echoes(client: &mut TcpStream) {
    client.write_all(b"x").await.unwrap();
    client.read_exact(&mut [0; 1]).await.unwrap();
}

#[tokio::test]
async fn revocation_at_either_end_closes_and_blocks_connections() {
    for by_server in [true, false] {
        let pair = ProxyPair::new(echo(), Protocol::Tcp).await;
        let (enforcer, other) = if by_server {
            (&pair.server, CLIENT)
        } else {
            (&pair.client, SERVER)
        };
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        assert_echoes(&mut client).await;
        assert_eq!(
            revoke(enforcer, &["spiffe://mesh.test/ns/demo/sa/somebody"]),
            0
        );
        assert_echoes(&mut client).await;

        assert_eq!(revoke(enforcer, &[other]), 1);
        let error = read_byte(&mut client).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        let mut refused = TcpStream::connect(pair.listen).await.unwrap();
        let error = read_byte(&mut refused).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);

        assert_eq!(revoke(enforcer, &[]), 0);
        assert_echoes(&mut TcpStream::connect(pair.listen).await.unwrap()).await;
    }
}

#[tokio::test]
async fn requests_fail_while_revoked_and_resume_afterwards() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    revoke(&pair.server, &[CLIENT]);
    let request = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let response = apps::send_raw(pair.listen, request).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    assert!(response.contains("maille-error: tls\r\n"), "{response}");
    revoke(&pair.server, &[]);
    assert_eq!(get(pair.listen, "/").await.0, 200);
}

/// TLS does not verify the peer again when it resumes a session.
#[tokio::test]
async fn no_session_outlives_a_revocation() {
    let application = echo();
    let pair = ProxyPair::new(application, Protocol::Tcp).await;
    let port = application.port();
    let client = pair.client.shared.tls_context.borrow().clone().unwrap();
    let config = client.client_config(&SERVER.into(), Alpn::Opaque).unwrap();
    let mut first = connect(&pair, config.clone(), port).await.unwrap();
    first.write_all(b"x").await.unwrap();
    // The session tickets arrive with the response.
    first.read_exact(&mut [0; 1]).await.unwrap();
    let second = connect(&pair, config.clone(), port).await.unwrap();
    assert!(resumed(second.get_ref().1));
    revoke(&pair.server, &[CLIENT]);
    let mut third = match connect(&pair, config, port).await {
        Ok(third) => third,
        Err(_) => return,
    };
    third.write_all(b"x").await.ok();
    assert!(!matches!(read_byte(&mut third).await, Ok(1)));
}

#[tokio::test]
async fn upgraded_connection_of_a_revoked_envoy_is_closed() {
    let application = apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let response = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        stream.write_all(response).await.unwrap();
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    });
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let client = pair.client.shared.tls_context.borrow().clone().unwrap();
    let config = client.client_config(&SERVER.into(), Alpn::Http1).unwrap();
    let mut stream = connect(&pair, config, application.port()).await.unwrap();
    let request =
        b"GET / HTTP/1.1\r\nhost: api\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert!(stream.read_buf(&mut head).await.unwrap() > 0);
    }
    assert!(head.starts_with(b"HTTP/1.1 101"));
    stream.write_all(b"x").await.unwrap();
    stream.read_exact(&mut [0; 1]).await.unwrap();
    assert_eq!(revoke(&pair.server, &[CLIENT]), 1);
    assert!(!matches!(read_byte(&mut stream).await, Ok(1)));
}
