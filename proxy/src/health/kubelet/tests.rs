//! What is asked, and which answers are good.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::fakes::Authority;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

fn targets(address: SocketAddr) -> ProbeTargets {
    ProbeTargets::new(vec![address.ip()], Vec::new())
}

fn question(address: SocketAddr) -> HttpQuestion {
    HttpQuestion {
        port: address.port(),
        path: "/up?x=1".into(),
        scheme: Scheme::Http,
        host: String::new(),
        headers: Vec::new(),
    }
}

/// An application that answers one request after the other with these, and what it was asked.
async fn application(
    tls: Option<TlsAcceptor>,
    answers: Vec<String>,
) -> (SocketAddr, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let mut asked = Vec::new();
        for answer in answers {
            let (stream, _) = listener.accept().await.unwrap();
            asked.push(match &tls {
                None => talk(stream, &answer).await,
                Some(tls) => talk(tls.accept(stream).await.unwrap(), &answer).await,
            });
        }
        asked
    });
    (address, serving)
}

async fn talk(mut stream: impl AsyncRead + AsyncWrite + Unpin, answer: &str) -> String {
    let mut request = vec![0; 4_096];
    let length = stream.read(&mut request).await.unwrap();
    stream.write_all(answer.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    String::from_utf8_lossy(&request[..length]).into_owned()
}

async fn check(answers: &[&str], expected: &str) -> Vec<String> {
    let answers = answers.iter().map(ToString::to_string).collect();
    let (address, serving) = application(None, answers).await;
    let outcome = match http(&question(address), &targets(address)).await {
        Ok(()) => "healthy".to_owned(),
        Err(failure) => failure.to_string(),
    };
    assert_eq!(outcome, expected);
    serving.await.unwrap()
}

#[tokio::test]
async fn the_status_decides() {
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
    // Half a body is no answer.
    let half = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nok";
    let broken = "cannot reach the application: error reading a body from connection";
    check(&[half], broken).await;
}

#[tokio::test]
async fn redirects_are_followed_within_the_pod_only() {
    let there = "HTTP/1.1 302 Found\r\nlocation: health\r\n\r\n";
    let asked = check(
        &[there, "HTTP/1.1 500 No\r\n\r\n"],
        "the application returned status 500",
    )
    .await;
    assert!(
        asked[1].starts_with("GET /health HTTP/1.1\r\n"),
        "{}",
        asked[1]
    );
    check(
        &["HTTP/1.1 302 Found\r\nlocation: https://example.com/\r\n\r\n"],
        "healthy",
    )
    .await;
    let again = "HTTP/1.1 307 Again\r\nlocation: /\r\n\r\n";
    check(&[again; 11], "more than 10 redirects").await;
}

#[test]
fn a_location_is_read_as_a_browser_does() {
    let here = Place {
        scheme: Scheme::Http,
        host: "10.0.0.7".into(),
        port: 8080,
        path: "/a/b?c".into(),
    };
    let check = |location: &str, expected: Option<&str>| {
        let found = here.redirected(location);
        let shown = found.map(|to| format!("{}://{}{}", to.scheme.name(), to.authority(), to.path));
        assert_eq!(shown.as_deref(), expected, "{location}");
    };
    check("/x", Some("http://10.0.0.7:8080/x"));
    check("x?y#z", Some("http://10.0.0.7:8080/a/x?y"));
    check("?y", Some("http://10.0.0.7:8080/a/b?y"));
    check("https://10.0.0.7/x", Some("https://10.0.0.7:443/x"));
    check("//10.0.0.7:81/x", Some("http://10.0.0.7:81/x"));
    check("http://10.0.0.8/x", None);
    check("ftp://10.0.0.7/x", None);
}

#[tokio::test]
async fn it_asks_as_the_kubelet_does() {
    let answers = vec!["HTTP/1.1 200 OK\r\n\r\n".to_owned(); 2];
    let (address, serving) = application(None, answers).await;
    http(&question(address), &targets(address)).await.unwrap();
    let named = HttpQuestion {
        headers: vec![
            ("host".parse().unwrap(), "shop.test".parse().unwrap()),
            ("x-a".parse().unwrap(), "b".parse().unwrap()),
        ],
        ..question(address)
    };
    http(&named, &targets(address)).await.unwrap();
    let asked = serving.await.unwrap();
    let expected = format!(
        "GET /up?x=1 HTTP/1.1\r\nhost: {address}\r\naccept: */*\r\nuser-agent: kube-probe/1 (maille-proxy)\r\nconnection: close\r\n\r\n"
    );
    assert_eq!(asked[0], expected);
    assert!(asked[1].contains("\r\nhost: shop.test\r\n"), "{}", asked[1]);
    assert!(asked[1].contains("\r\nx-a: b\r\n"), "{}", asked[1]);
}

#[tokio::test]
async fn over_tls_whoever_answers_is_the_application() {
    let (leaf, key) = Authority::new().issue("spiffe://else.test/x");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let config = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf.clone()], key.clone_key())
            .unwrap();
        let tls = TlsAcceptor::from(Arc::new(config));
        let answers = vec!["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned()];
        let (address, serving) = application(Some(tls), answers).await;
        let question = HttpQuestion {
            scheme: Scheme::Https,
            ..question(address)
        };
        http(&question, &targets(address)).await.unwrap();
        assert!(serving.await.unwrap()[0].starts_with("GET /up?x=1 "));
    }
}
