//! HTTPS probes succeed against the servers that the kubelet accepts.
#![allow(clippy::unwrap_used)]

use super::H2;
use crate::health::targets::ProbeTargets;
use crate::testing::TestCa;
use proxy_core::config::{HttpGetAction, ProbeScheme};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

async fn probe(address: SocketAddr) -> Result<(), String> {
    let http_probe = HttpGetAction {
        port: address.port(),
        path: "/up?x=1".into(),
        scheme: ProbeScheme::Https,
        host: String::new(),
        headers: Vec::new(),
    };
    let targets = ProbeTargets::new(vec![address.ip()], Vec::new());
    let result = crate::health::kubelet::http(&http_probe, &targets).await;
    result.map_err(|failure| failure.to_string())
}

fn openssl(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new("openssl");
    command.current_dir(directory).kill_on_drop(true);
    command.args(arguments.split_whitespace());
    command
}

/// Probes `openssl s_server` over TLS 1.2 and 1.3, with a certificate that one of `attempts` makes.
/// rustls can neither load nor serve these certificates.
async fn check_certificate(attempts: &[&str], expected_text: &str) {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    std::fs::write(directory.join("empty.cnf"), "").unwrap();
    let request = "req -x509 -config empty.cnf -nodes -subj /CN=app -keyout key.pem -out cert.pem";
    for options in attempts {
        let output = openssl(directory, &format!("{request} {options}")).output();
        let output = output.await.expect("openssl is missing; run tests/setup");
        if output.status.success() {
            break;
        }
    }
    let text = openssl(directory, "x509 -in cert.pem -noout -text").output();
    let text = String::from_utf8(text.await.unwrap().stdout).unwrap();
    assert!(text.contains(expected_text), "{text}");
    let serve = "s_server -www -accept 127.0.0.1:0 -key key.pem -cert cert.pem";
    for version in ["-tls1_2", "-tls1_3"] {
        let arguments = format!("{serve} -cipher DEFAULT@SECLEVEL=0 {version}");
        let mut server = openssl(directory, &arguments);
        let mut server = server.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let address = loop {
            let line = lines.next_line().await.unwrap().expect("the server exited");
            if let Some(address) = line.strip_prefix("ACCEPT ") {
                break address.parse().unwrap();
            }
        };
        assert_eq!(probe(address).await, Ok(()), "{version}");
        server.kill().await.unwrap();
    }
}

#[tokio::test]
async fn a_version_1_certificate_is_accepted() {
    // OpenSSL 3.2 introduced the option, and made version 3 the default.
    let attempts = ["-newkey rsa:2048 -x509v1", "-newkey rsa:2048"];
    check_certificate(&attempts, "Version: 1").await;
}

#[tokio::test]
async fn an_unknown_critical_extension_is_accepted() {
    let options = "-newkey ed25519 -addext 1.2.3.4=critical,ASN1:NULL";
    check_certificate(&[options], "1.2.3.4: critical").await;
}

#[tokio::test]
async fn an_rsa_1024_key_is_accepted() {
    let options = "-newkey rsa:1024 -addext subjectAltName=DNS:app";
    check_certificate(&[options], "(1024 bit)").await;
}

#[tokio::test]
async fn a_p521_key_is_accepted() {
    let options = "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -addext subjectAltName=DNS:app";
    check_certificate(&[options], "P-521").await;
}

/// Probes a server that offers `protocol` by ALPN and handles the connection with `serve`.
async fn probe_server(
    protocol: &[u8],
    serve: impl AsyncFnOnce(TlsStream<TcpStream>),
) -> Result<(), String> {
    let (leaf, key) = TestCa::new().issue("spiffe://else.test/x");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![leaf], key)
        .unwrap();
    config.alpn_protocols = vec![protocol.to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = async {
        let (stream, _) = listener.accept().await.unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        serve(acceptor.accept(stream).await.unwrap()).await;
    };
    tokio::join!(probe(listener.local_addr().unwrap()), server).0
}

#[tokio::test]
async fn a_close_without_close_notify_ends_a_body_of_unknown_length() {
    for (response, is_healthy) in [
        ("HTTP/1.0 200 OK\r\n\r\nok", true),
        ("HTTP/1.0 200 OK\r\ncontent-length: 9\r\n\r\nok", false),
    ] {
        let result = probe_server(b"http/1.1", async |mut stream| {
            assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        });
        let result = result.await;
        assert_eq!(result.is_ok(), is_healthy, "{response:?}: {result:?}");
    }
}

#[tokio::test]
async fn a_server_that_speaks_only_http2_is_probed() {
    let denied = Err("the application returned status 401".to_owned());
    for (status, expected) in [(200, Ok(())), (401, denied)] {
        let result = probe_server(H2, async |stream| {
            let url = format!(
                "https://{}/up?x=1",
                stream.get_ref().0.local_addr().unwrap()
            );
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (request, mut respond) = connection.accept().await.unwrap().unwrap();
            assert_eq!(request.uri().to_string(), url);
            let response = http::Response::builder().status(status).body(()).unwrap();
            let mut body = respond.send_response(response, false).unwrap();
            body.send_data("ok".into(), true).unwrap();
            while let Some(Ok(_)) = connection.accept().await {}
        });
        assert_eq!(result.await, expected);
    }
}
