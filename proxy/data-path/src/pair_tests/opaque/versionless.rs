//! Request lines without a version, on a port without a declared protocol.

use crate::pair::ProxyPair;
use proxy_core::testing::apps::{self, TEST_TIMEOUT, get};
use proxy_rules::snapshot::{InboundResource, Protocol, RateLimitPolicy};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const BARE: &str = "GET /key\r\n";
const FORGED: &str = "GET /key\r\nx-forwarded-client-cert: URI=forged\r\n\r\n";

/// Starts a server that answers the first bytes of a connection with `reply`.
fn server(reply: &'static str) -> SocketAddr {
    apps::raw(move |mut stream| async move {
        if stream
            .read(&mut [0; 1024])
            .await
            .is_ok_and(|length| length > 0)
        {
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
    })
}

fn limit_rate(pair: &ProxyPair) {
    let policy = RateLimitPolicy {
        name: "demo/api".into(),
        ports: Vec::new(),
        all_ports: true,
        audit: false,
        matches: Vec::new(),
        limits: Vec::new(),
        replicas: None,
        encoded: Vec::new(),
    };
    pair.server.change(|snapshot| {
        let mut inbound = InboundResource::clone(snapshot.inbound.as_ref().unwrap());
        inbound.rate_limits = vec![Arc::new(policy)];
        snapshot.inbound = Some(Arc::new(inbound));
    });
}

async fn is_served(pair: &ProxyPair, request: &str) -> bool {
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    let read = tokio::time::timeout(TEST_TIMEOUT, client.read_u8()).await;
    read.expect("the connection is still open").is_ok()
}

#[tokio::test]
async fn it_cannot_forge_a_header_or_bypass_a_rate_limit() {
    let reply = "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
    let pair = ProxyPair::new(server(reply), Protocol::Detect).await;
    assert!(!is_served(&pair, FORGED).await);
    assert_eq!(get(pair.listen, "/").await.0, 204);
    assert!(is_served(&pair, BARE).await);

    limit_rate(&pair);
    assert_eq!(get(pair.listen, "/").await.0, 204);
    assert!(!is_served(&pair, BARE).await);
}

#[tokio::test]
async fn redis_keeps_its_inline_commands_after_a_stray_request() {
    let pair = ProxyPair::new(server("$-1\r\n"), Protocol::Detect).await;
    limit_rate(&pair);
    assert_ne!(get(pair.listen, "/").await.0, 200);
    assert!(is_served(&pair, BARE).await);
}
