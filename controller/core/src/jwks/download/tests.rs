//! Tests of downloads from a server on loopback.
#![allow(clippy::unwrap_used)]

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::http_client::MAX_BODY_BYTES;
use crate::http_client::testing::self_signed_acceptor;

const KEYS: &str = r#"{"keys":[{"kty":"OKP","alg":"EdDSA","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

/// An HTTPS issuer with a self-signed certificate.
struct TestIssuer {
    origin: String,
    /// Settings that allow and trust the issuer.
    settings: JwtSettings,
    connections: Arc<AtomicUsize>,
}

impl TestIssuer {
    async fn start() -> Self {
        let (acceptor, certificate) = self_signed_acceptor();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let accepted = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::SeqCst);
                // Some tests make the client close the connection early.
                respond(&acceptor, stream, address).await.ok();
            }
        });
        Self {
            origin: format!("https://{address}"),
            settings: JwtSettings {
                allowed_urls: Vec::new(),
                allowed_networks: vec!["127.0.0.1/32".to_owned()],
                ca_certificates: Some(certificate),
            },
            connections,
        }
    }

    /// Checks that the keys, or the error, contain `expected`.
    async fn check(&self, settings: &JwtSettings, path: &str, issuer: &str, expected: &str) {
        let source = KeySource {
            url: format!("{}{path}", self.origin),
            discovered_issuer: issuer.to_owned(),
            ..KeySource::default()
        };
        let found = fetch_keys(settings, &source).await;
        let found = found.unwrap_or_else(|error| error.to_string());
        assert!(found.contains(expected), "{path}: {found}");
    }
}

async fn respond(acceptor: &TlsAcceptor, stream: TcpStream, address: SocketAddr) -> io::Result<()> {
    let mut stream = BufReader::new(acceptor.accept(stream).await?);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
    let discovery =
        |scheme: &str| format!(r#"{{"issuer":"a","jwks_uri":"{scheme}://{address}/keys"}}"#);
    let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
        "/keys" => ("200 OK", KEYS.to_owned()),
        "/marked" => ("200 OK", format!("\u{feff}{KEYS}")),
        "/nul" => ("200 OK", format!("\0{KEYS}")),
        "/discovery" => ("200 OK", discovery("https")),
        "/downgrade" => ("200 OK", discovery("http")),
        "/large" => ("200 OK", " ".repeat(MAX_BODY_BYTES + 1)),
        _ => ("302 Found\r\nlocation: /keys", String::new()),
    };
    let length = body.len();
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

#[tokio::test]
async fn keys_come_only_from_a_trusted_server_and_the_named_issuer() {
    let issuer = TestIssuer::start().await;
    let cases = [
        ("/keys", "", KEYS),
        ("/marked", "", KEYS),
        ("/nul", "", "has a NUL character"),
        ("/discovery", "a", KEYS),
        ("/discovery", "b", "is for the issuer"),
        ("/discovery", "", "expected a JWK Set"),
        ("/keys", "a", "expected a discovery document"),
        ("/downgrade", "a", "the URL is not allowed"),
        ("/moved", "", "status 302"),
        ("/large", "", "larger than"),
    ];
    for (path, name, expected) in cases {
        issuer.check(&issuer.settings, path, name, expected).await;
    }
    let untrusting = JwtSettings {
        ca_certificates: None,
        ..issuer.settings.clone()
    };
    issuer.check(&untrusting, "/keys", "", "certificate").await;
}

#[tokio::test]
async fn loopback_gets_no_connection_by_default() {
    let issuer = TestIssuer::start().await;
    let expected = "the address 127.0.0.1 is not allowed";
    let defaults = JwtSettings::default();
    issuer.check(&defaults, "/keys", "", expected).await;
    issuer.check(&issuer.settings, "/keys", "", KEYS).await;
    assert_eq!(issuer.connections.load(Ordering::SeqCst), 1);
}
