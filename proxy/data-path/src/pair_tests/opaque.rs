//! Tests of opaque connections through a pair: server-first protocols, half-closes, resets and the
//! application's own TLS.
#![allow(clippy::unwrap_used)]

mod versionless;

use crate::pair::{ProxyPair, endpoint};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server};
use proxy_core::testing::{CLIENT, free_address, listener};
use proxy_rules::snapshot::Protocol;
use std::io::ErrorKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

async fn half_close(pair: &ProxyPair) {
    apps::half_close(TcpStream::connect(pair.listen).await.unwrap()).await;
}

#[tokio::test]
async fn a_server_first_protocol_and_its_half_close_pass() {
    for protocol in [Protocol::Tcp, Protocol::Detect] {
        let pair = ProxyPair::new(apps::greeter(), protocol).await;
        half_close(&pair).await;
        let open = ["inbound", r#"protocol="tcp""#, r#"tls="mesh""#, CLIENT];
        assert_eq!(pair.server.count("maille_connections_total", &open), 1.0);
        apps::eventually("both sides closed", || {
            pair.server.count("maille_connections_open", &[])
                + pair.client.count("maille_connections_open", &[])
                == 0.0
        })
        .await;
        assert_eq!(pair.client.count("maille_read_bytes_total", &[]), 9.0);
        assert_eq!(pair.client.count("maille_written_bytes_total", &[]), 20.0);
    }
}

#[tokio::test]
async fn server_first_on_an_undeclared_port_is_delayed_only_once() {
    let pair = ProxyPair::new(apps::greeter(), Protocol::Detect).await;
    half_close(&pair).await;
    let started = Instant::now();
    half_close(&pair).await;
    let elapsed = started.elapsed();
    println!("time of a server-first exchange once learnt: {elapsed:?}");
    assert!(
        elapsed < proxy_wire::detect::HEAD_START * 100,
        "{elapsed:?}"
    );
}

#[tokio::test]
async fn http_client_that_sends_late_is_still_detected_as_http() {
    let pair = ProxyPair::new(echo_server(), Protocol::Detect).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    // The client stays silent until the proxy has connected to the server.
    apps::eventually("the tentative connection", || {
        pair.server.count("maille_tls_handshakes_total", &[]) > 0.0
    })
    .await;
    client
        .write_all(b"GET /late HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("GET /late HTTP/1.1\n"), "{response}");
    assert_eq!(pair.client.count("maille_detected_total", &["http1"]), 1.0);
}

#[tokio::test]
async fn late_http_client_is_served_by_a_single_connection_server() {
    let listener = listener();
    let app = listener.local_addr().unwrap();
    let (sender, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            sender.send(()).unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                    break;
                }
            }
            let response = b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
            // The client may already be gone.
            stream.write_all(response).await.ok();
        }
    });
    let pair = ProxyPair::new(app, Protocol::Detect).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    // The tentative connection.
    accepted.recv().await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut response = String::new();
    let result = tokio::time::timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await;
    result
        .expect("the server is blocked by the tentative connection")
        .unwrap();
    assert!(response.starts_with("HTTP/1.1 204 "), "{response}");
}

#[tokio::test]
async fn the_applications_own_tls_passes_untouched() {
    let hello = b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x03";
    let app = apps::raw(|mut stream| async move {
        let mut received = Vec::new();
        stream.read_to_end(&mut received).await.unwrap();
        stream.write_all(&received).await.unwrap();
    });
    let pair = ProxyPair::new(app, Protocol::Detect).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(hello).await.unwrap();
    client.shutdown().await.unwrap();
    let mut echo = Vec::new();
    client.read_to_end(&mut echo).await.unwrap();
    assert_eq!(echo, hello);
    assert_eq!(pair.client.count("maille_detected_total", &["tls"]), 1.0);
}

#[tokio::test]
async fn a_reset_stays_a_reset_in_both_directions() {
    let app = apps::raw(|mut stream| async move {
        stream.read_exact(&mut [0; 1]).await.unwrap();
        proxy_core::util::net::reset(stream);
    });
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(b"x").await.unwrap();
    let error = client.read(&mut [0; 1]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);

    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::raw(move |mut stream| {
        let sender = sender.clone();
        async move {
            stream.write_all(b"x").await.unwrap();
            sender
                .send(stream.read(&mut [0; 1]).await.map_err(|error| error.kind()))
                .unwrap();
        }
    });
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.read_exact(&mut [0; 1]).await.unwrap();
    proxy_core::util::net::reset(client);
    assert_eq!(
        results.recv().await.unwrap(),
        Err(ErrorKind::ConnectionReset)
    );
}

#[tokio::test]
async fn bulk_data_passes_intact() {
    let app = apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
        write.shutdown().await.ok();
    });
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let bytes: Vec<u8> = (0..10_000_000_u32)
        .map(|number| (number / 11) as u8)
        .collect();
    let sent = bytes.clone();
    let writing = tokio::spawn(async move {
        write.write_all(&sent).await.unwrap();
        write.shutdown().await.unwrap();
    });
    let mut echo = Vec::new();
    read.read_to_end(&mut echo).await.unwrap();
    writing.await.unwrap();
    assert!(
        echo == bytes,
        "{} of {} bytes, or different content",
        echo.len(),
        bytes.len()
    );
}

#[tokio::test]
async fn closed_port_resets_the_client() {
    let pair = ProxyPair::new(free_address(), Protocol::Tcp).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let error = client.read(&mut [0; 1]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn connection_fails_over_if_the_application_is_down() {
    let app = apps::greeter();
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let mesh = Some(pair.mesh.port());
    pair.endpoints(vec![endpoint(free_address(), mesh), endpoint(app, mesh)]);
    for _ in 0..20 {
        half_close(&pair).await;
    }
}

#[tokio::test]
async fn a_first_message_without_a_line_end_reaches_the_server() {
    let echo = apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    });
    let pair = ProxyPair::new(echo, Protocol::Detect).await;
    for message in [
        "ruok",
        "JDWP-Handshake",
        "P",
        "GET key",
        "\r\n",
        "\x16",
        "GET /key\r\n",
    ] {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        for message in [message, " and more\n"] {
            client.write_all(message.as_bytes()).await.unwrap();
            let mut echoed = vec![0; message.len()];
            let reading = tokio::time::timeout(TEST_TIMEOUT, client.read_exact(&mut echoed));
            reading.await.expect(message).unwrap();
            assert_eq!(echoed, message.as_bytes());
        }
    }
}
