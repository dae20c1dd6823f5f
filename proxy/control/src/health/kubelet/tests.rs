//! Tests of the requests that HTTP probes send and the responses that they accept.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::TestCa;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

fn targets(address: SocketAddr) -> ProbeTargets {
    ProbeTargets::new(vec![address.ip()], Vec::new())
}

fn http_probe(address: SocketAddr) -> HttpGetAction {
    HttpGetAction {
        port: address.port(),
        path: "/up?x=1".into(),
        scheme: ProbeScheme::Http,
        host: String::new(),
        headers: Vec::new(),
    }
}

/// Starts a server that sends the responses in order. Its task returns the received requests.
async fn spawn_server(
    tls: Option<TlsAcceptor>,
    responses: Vec<String>,
) -> (SocketAddr, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(async move {
        let mut requests = Vec::new();
        for response in responses {
            let (stream, _) = listener.accept().await.unwrap();
            requests.push(match &tls {
                None => exchange(stream, &response).await,
                Some(tls) => exchange(tls.accept(stream).await.unwrap(), &response).await,
            });
        }
        requests
    });
    (address, server)
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) -> String {
    let mut request = vec![0; 4_096];
    let length = stream.read(&mut request).await.unwrap();
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    String::from_utf8_lossy(&request[..length]).into_owned()
}

async fn check(responses: &[&str], expected: &str) -> Vec<String> {
    let responses = responses.iter().map(ToString::to_string).collect();
    let (address, server) = spawn_server(None, responses).await;
    let outcome = match http(&http_probe(address), &targets(address)).await {
        Ok(()) => "healthy".to_owned(),
        Err(failure) => failure.to_string(),
    };
    assert_eq!(outcome, expected);
    server.await.unwrap()
}

#[tokio::test]
async fn status_code_determines_health() {
    check(
        &["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"],
        "healthy",
    )
    .await;
    check(&["HTTP/1.1 399 Odd\r\n\r\n"], "healthy").await;
    check(
        &["HTTP/1.1 503 No\r\n\r\n"],
        "the application returned status 503",
    )
    .await;
    check(&["SSH-2.0-x\r\n\r\n"], "the response is not HTTP").await;
    // A truncated body fails the probe.
    let truncated = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nok";
    let expected = "cannot reach the application: error reading a body from connection";
    check(&[truncated], expected).await;
}

#[tokio::test]
async fn redirects_are_followed_within_the_pod_only() {
    let redirect = "HTTP/1.1 302 Found\r\nlocation: health\r\n\r\n";
    let requests = check(
        &[redirect, "HTTP/1.1 500 No\r\n\r\n"],
        "the application returned status 500",
    )
    .await;
    assert!(
        requests[1].starts_with("GET /health HTTP/1.1\r\n"),
        "{}",
        requests[1]
    );
    check(
        &["HTTP/1.1 302 Found\r\nlocation: https://example.com/\r\n\r\n"],
        "healthy",
    )
    .await;
    let redirect_loop = "HTTP/1.1 307 Again\r\nlocation: /\r\n\r\n";
    check(&[redirect_loop; 11], "more than 10 redirects").await;
}

#[test]
fn location_is_resolved_as_in_a_browser() {
    let base = ProbeUrl {
        scheme: ProbeScheme::Http,
        host: "10.0.0.7".into(),
        port: 8080,
        path: "/a/b?c".into(),
    };
    let check = |location: &str, expected: Option<&str>| {
        let target = base.redirect_target(location);
        let actual =
            target.map(|url| format!("{}://{}{}", url.scheme.name(), url.authority(), url.path));
        assert_eq!(actual.as_deref(), expected, "{location}");
    };
    check("/x", Some("http://10.0.0.7:8080/x"));
    check("x?y#z", Some("http://10.0.0.7:8080/a/x?y"));
    check("../x", Some("http://10.0.0.7:8080/x"));
    check("/x?to=http://a", Some("http://10.0.0.7:8080/x?to=http://a"));
    check("?y", Some("http://10.0.0.7:8080/a/b?y"));
    check("https://10.0.0.7/x", Some("https://10.0.0.7:443/x"));
    check("//10.0.0.7:81/x", Some("http://10.0.0.7:81/x"));
    check("http://10.0.0.8/x", None);
    check("ftp://10.0.0.7/x", None);
}

#[tokio::test]
async fn request_matches_the_kubelets() {
    let responses = vec!["HTTP/1.1 200 OK\r\n\r\n".to_owned(); 2];
    let (address, server) = spawn_server(None, responses).await;
    http(&http_probe(address), &targets(address)).await.unwrap();
    let with_headers = HttpGetAction {
        headers: vec![
            ("host".parse().unwrap(), "shop.test".parse().unwrap()),
            ("x-a".parse().unwrap(), "b".parse().unwrap()),
        ],
        ..http_probe(address)
    };
    http(&with_headers, &targets(address)).await.unwrap();
    let requests = server.await.unwrap();
    let expected = format!(
        "GET /up?x=1 HTTP/1.1\r\nhost: {address}\r\naccept: */*\r\nuser-agent: kube-probe/1 (maille-proxy)\r\nconnection: close\r\n\r\n"
    );
    assert_eq!(requests[0], expected);
    assert!(
        requests[1].contains("\r\nhost: shop.test\r\n"),
        "{}",
        requests[1]
    );
    assert!(requests[1].contains("\r\nx-a: b\r\n"), "{}", requests[1]);
}

#[tokio::test]
async fn https_probe_does_not_verify_the_server() {
    let (leaf, key) = TestCa::new().issue("spiffe://else.test/x");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let config = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf.clone()], key.clone_key())
            .unwrap();
        let tls = TlsAcceptor::from(Arc::new(config));
        let responses = vec!["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned()];
        let (address, server) = spawn_server(Some(tls), responses).await;
        let http_probe = HttpGetAction {
            scheme: ProbeScheme::Https,
            ..http_probe(address)
        };
        http(&http_probe, &targets(address)).await.unwrap();
        assert!(server.await.unwrap()[0].starts_with("GET /up?x=1 "));
    }
}
