//! Tests of requests through an HTTP proxy. The proxy and the server are on loopback.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use hyper_util::client::proxy::matcher::Matcher;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::http_client::testing::self_signed_acceptor;

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
/// `ann:pw`
const CREDENTIALS: &str = "Basic YW5uOnB3";

/// A proxy, and a server that no connection must reach directly.
struct Fixture {
    client: HttpClient,
    proxy: SocketAddr,
    server: std::net::TcpListener,
    /// The heads of the requests that the proxy has received, also inside a tunnel.
    heads: Arc<Mutex<Vec<String>>>,
}

impl Fixture {
    /// Starts a proxy that sends `response`, and then plays the server's part in the tunnel.
    async fn start(response: String) -> Self {
        let (acceptor, certificate) = self_signed_acceptor();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = listener.local_addr().unwrap();
        let heads = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&heads);
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await?;
            let head = read_head(&mut stream).await?;
            let is_tunnel = head.starts_with("CONNECT");
            received.lock().push(head);
            stream.write_all(response.as_bytes()).await?;
            if !is_tunnel {
                return stream.shutdown().await;
            }
            let mut stream = acceptor.accept(stream).await?;
            let head = read_head(&mut stream).await?;
            received.lock().push(head);
            stream.write_all(OK.as_bytes()).await?;
            stream.shutdown().await
        });
        let dialer = Dialer {
            allowed_networks: vec!["127.0.0.1/32".to_owned()],
            networks_field: "allowedNetworks",
            ca_certificates: Some(certificate),
        };
        let timeout = Duration::from_secs(10);
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        Self {
            client: HttpClient { dialer, timeout },
            proxy,
            server,
            heads,
        }
    }

    async fn get(&self, scheme: &str) -> RequestResult {
        let url = format!("{scheme}://{}/keys", self.server.local_addr().unwrap());
        let matcher = Matcher::builder().all(format!("http://ann:pw@{}", self.proxy));
        let proxy = matcher
            .build_lossy()
            .intercept(&url.parse().unwrap())
            .unwrap();
        let url = KeyUrl::parse(&url).unwrap();
        let request = Request::default();
        let result = self.client.send_with(Some(&proxy), &url, request).await;
        assert!(self.server.accept().is_err(), "the proxy was bypassed");
        result
    }
}

async fn read_head(stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    Ok(head)
}

#[tokio::test]
async fn https_uses_a_tunnel_that_hides_the_credentials_from_the_server() {
    let fixture = Fixture::start(OK.to_owned()).await;
    assert_eq!(fixture.get("https").await.unwrap().status(), 200);
    let server = fixture.server.local_addr().unwrap();
    let heads = fixture.heads.lock();
    assert!(
        heads[0].starts_with(&format!("CONNECT {server} ")),
        "{heads:?}"
    );
    assert!(heads[0].contains(CREDENTIALS), "{heads:?}");
    assert!(heads[1].starts_with("GET /keys "), "{heads:?}");
    assert!(!heads[1].contains(CREDENTIALS), "{heads:?}");
}

#[tokio::test]
async fn http_names_the_whole_url_to_the_proxy() {
    let fixture = Fixture::start(OK.to_owned()).await;
    assert_eq!(fixture.get("http").await.unwrap().status(), 200);
    let server = fixture.server.local_addr().unwrap();
    let head = fixture.heads.lock().concat();
    assert!(
        head.starts_with(&format!("GET http://{server}/keys ")),
        "{head}"
    );
    assert!(head.contains(CREDENTIALS), "{head}");
}

#[tokio::test]
async fn a_failure_of_the_proxy_is_final_and_names_the_remedy() {
    let large = format!("{OK}{}", " ".repeat(MAX_BODY_BYTES + 1));
    for (scheme, response, expected, is_connection_failure) in [
        ("https", "HTTP/1.1 407 No\r\n\r\n", "authorization", true),
        ("http", "", "connection closed", true),
        ("http", large.as_str(), "larger than", false),
    ] {
        let fixture = Fixture::start(response.to_owned()).await;
        let error = fixture.get(scheme).await.unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(expected) && text.contains("NO_PROXY"),
            "{text}"
        );
        assert_eq!(
            error.is_connection_failure(),
            is_connection_failure,
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_forbidden_address_is_not_passed_to_the_proxy() {
    let mut fixture = Fixture::start(OK.to_owned()).await;
    fixture.client.dialer.allowed_networks.clear();
    for scheme in ["http", "https"] {
        let error = fixture.get(scheme).await.unwrap_err();
        assert!(
            matches!(error, RequestError::AddressNotAllowed(..)),
            "{error}"
        );
    }
    assert!(fixture.heads.lock().is_empty());
}
