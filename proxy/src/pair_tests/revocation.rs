//! Revoked certificates: refused at either end, and what is live of them ends, whatever it carries.
#![allow(clippy::unwrap_used)]

use crate::snapshot::{Protocol, Revoked};
use crate::testing::apps::{self, LIMIT, get, mirror};
use crate::testing::pair::{CLIENT, Pair, Proxy, SERVER};
use crate::tls::{Form, resumed};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::interop::connect;

/// Says back what it hears.
fn echo() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    })
}

/// Gives a proxy a deny list; the connections that it has ended are counted.
fn refuse(proxy: &Proxy, identities: &[&str]) -> usize {
    let revoked = Revoked {
        identities: identities.iter().map(|&id| id.into()).collect(),
        ..Revoked::default()
    };
    let mesh = proxy.shared.mesh.borrow().clone().unwrap();
    mesh.deny_list().replace(vec![Arc::new(revoked)])
}

/// What a connection has to say next.
async fn heard(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<usize> {
    let mut room = [0; 1];
    let reading = tokio::time::timeout(LIMIT, stream.read(&mut room));
    reading.await.expect("it neither speaks nor ends")
}

async fn said_back(client: &mut TcpStream) {
    client.write_all(b"x").await.unwrap();
    client.read_exact(&mut [0; 1]).await.unwrap();
}

#[tokio::test]
async fn a_live_connection_ends_at_once_at_either_end_and_no_other_comes() {
    for by_server in [true, false] {
        let pair = Pair::new(echo(), Protocol::Tcp).await;
        let (judge, other) = match by_server {
            true => (&pair.server, CLIENT),
            false => (&pair.client, SERVER),
        };
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        said_back(&mut client).await;
        assert_eq!(
            refuse(judge, &["spiffe://mesh.test/ns/demo/sa/somebody"]),
            0
        );
        said_back(&mut client).await;

        assert_eq!(refuse(judge, &[other]), 1);
        let cut = heard(&mut client).await.unwrap_err();
        assert_eq!(cut.kind(), ErrorKind::ConnectionReset);
        let mut refused = TcpStream::connect(pair.listen).await.unwrap();
        let cut = heard(&mut refused).await.unwrap_err();
        assert_eq!(cut.kind(), ErrorKind::ConnectionReset);

        assert_eq!(refuse(judge, &[]), 0);
        said_back(&mut TcpStream::connect(pair.listen).await.unwrap()).await;
    }
}

#[tokio::test]
async fn requests_of_a_revoked_client_fail_and_go_on_when_it_is_taken_back() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    refuse(&pair.server, &[CLIENT]);
    let request = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let response = apps::ask(pair.listen, request).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    assert!(response.contains("maille-error: tls\r\n"), "{response}");
    refuse(&pair.server, &[]);
    assert_eq!(get(pair.listen, "/").await.0, 200);
}

/// TLS itself does not verify who resumes a session.
#[tokio::test]
async fn no_session_outlives_a_revocation() {
    let application = echo();
    let pair = Pair::new(application, Protocol::Tcp).await;
    let port = application.port();
    let client = pair.client.shared.mesh.borrow().clone().unwrap();
    let config = client.client(&SERVER.into(), Form::Opaque).unwrap();
    let mut first = connect(&pair, config.clone(), port).await.unwrap();
    first.write_all(b"x").await.unwrap();
    // With the answer come the tickets.
    first.read_exact(&mut [0; 1]).await.unwrap();
    let second = connect(&pair, config.clone(), port).await.unwrap();
    assert!(resumed(second.get_ref().1));
    refuse(&pair.server, &[CLIENT]);
    let mut third = match connect(&pair, config, port).await {
        Ok(third) => third,
        Err(_) => return,
    };
    third.write_all(b"x").await.ok();
    assert!(!matches!(heard(&mut third).await, Ok(1)));
}

#[tokio::test]
async fn an_upgraded_connection_of_a_revoked_envoy_ends_too() {
    let application = apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let answer = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        stream.write_all(answer).await.unwrap();
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    });
    let pair = Pair::new(application, Protocol::Http1).await;
    let client = pair.client.shared.mesh.borrow().clone().unwrap();
    let config = client.client(&SERVER.into(), Form::Http1).unwrap();
    let mut stream = connect(&pair, config, application.port()).await.unwrap();
    let asked = b"GET / HTTP/1.1\r\nhost: api\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(asked).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert!(stream.read_buf(&mut head).await.unwrap() > 0);
    }
    assert!(head.starts_with(b"HTTP/1.1 101"));
    stream.write_all(b"x").await.unwrap();
    stream.read_exact(&mut [0; 1]).await.unwrap();
    assert_eq!(refuse(&pair.server, &[CLIENT]), 1);
    assert!(!matches!(heard(&mut stream).await, Ok(1)));
}
