//! Tests of connection-based authentication (NTLM, Negotiate): an authenticated connection serves
//! only its client.
#![allow(clippy::unwrap_used)]

use super::idle::next_head;
use super::interop;
use crate::pair::{ProxyPair, endpoint, forward, route};
use proxy_core::testing::SERVICE;
use proxy_core::testing::apps::{self, TEST_TIMEOUT};
use proxy_rules::snapshot::{
    Backends, Balancing, Cluster, Endpoint, Endpoints, Protocol, RouteAction,
};
use proxy_wire::tls::Alpn;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

const OTHER: &str = "demo/other:80";

/// Starts a server that authenticates a connection with two requests, like NTLM. Responses end with
/// `!`.
fn ntlm_server() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let (mut challenged, mut user) = (false, "nobody".to_owned());
        while let Some(head) = next_head(&mut stream).await {
            let mut lines = head.lines();
            let token = lines.find_map(|line| line.strip_prefix("authorization: NTLM "));
            let response = match token {
                Some("hello") => {
                    challenged = true;
                    "prove it"
                }
                Some(name) if challenged => {
                    user = name.to_owned();
                    user.as_str()
                }
                _ => user.as_str(),
            };
            let length = response.len() + 1;
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{response}!");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    })
}

/// Sends a request on a keep-alive connection, and returns the user that the application sees.
async fn request_user(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    credentials: &str,
) -> String {
    let credentials = match credentials {
        "" => String::new(),
        token => format!("authorization: NTLM {token}\r\n"),
    };
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\n{credentials}\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client.flush().await.unwrap();
    let mut response = Vec::new();
    let reading = async {
        while !response.ends_with(b"!") {
            assert!(client.read_buf(&mut response).await.unwrap() > 0);
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, reading).await.unwrap();
    let response = String::from_utf8(response).unwrap();
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    body.trim_end_matches('!').to_owned()
}

/// Returns a pair that balances over three applications in two services. `make_endpoint` builds
/// each endpoint.
async fn balanced_pair(make_endpoint: impl Fn(&ProxyPair, SocketAddr) -> Endpoint) -> ProxyPair {
    let pair = ProxyPair::new(ntlm_server(), Protocol::Http1).await;
    pair.cluster(|cluster| cluster.balancing = Balancing::RoundRobin);
    pair.endpoints([(); 2].map(|()| make_endpoint(&pair, ntlm_server())).into());
    let other = Endpoints {
        name: OTHER.into(),
        endpoints: vec![make_endpoint(&pair, ntlm_server())],
    };
    pair.client.change(|snapshot| {
        let mut cluster = Cluster::clone(&snapshot.clusters[SERVICE]);
        cluster.name = OTHER.into();
        snapshot.clusters.insert(OTHER.into(), Arc::new(cluster));
        snapshot.endpoints.insert(OTHER.into(), Arc::new(other));
    });
    let both = [SERVICE, OTHER].map(|name| Backends::single(name).backends);
    let mut split = forward();
    split.backends = Arc::new(Backends::new(both.concat()));
    pair.route(vec![route(RouteAction::Forward(split))]);
    pair
}

async fn assert_isolated(pair: &ProxyPair) {
    let connect = async || TcpStream::connect(pair.listen).await.unwrap();
    let (mut ann, mut bob) = (connect().await, connect().await);
    assert_eq!(request_user(&mut ann, "").await, "nobody");
    for (client, name) in [(&mut ann, "ann"), (&mut bob, "bob")] {
        assert_eq!(request_user(client, "hello").await, "prove it");
        assert_eq!(request_user(client, name).await, name);
    }
    for _ in 0..8 {
        assert_eq!(request_user(&mut ann, "").await, "ann");
        assert_eq!(request_user(&mut connect().await, "").await, "nobody");
        assert_eq!(request_user(&mut bob, "").await, "bob");
    }
    drop((ann, bob));
    for _ in 0..8 {
        assert_eq!(request_user(&mut connect().await, "").await, "nobody");
    }
}

#[tokio::test]
async fn authenticated_connection_is_pinned_through_two_sidecars() {
    let meshed = |pair: &ProxyPair, address| endpoint(address, Some(pair.mesh.port()));
    assert_isolated(&balanced_pair(meshed).await).await;
}

#[tokio::test]
async fn authenticated_connection_is_pinned_outside_the_mesh() {
    assert_isolated(&balanced_pair(|_, address| endpoint(address, None)).await).await;
}

#[tokio::test]
async fn envoy_clients_share_a_connection_but_no_authentication() {
    let application = ntlm_server();
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let mut envoy = interop::connect_as_client(&pair, Alpn::Http1, application.port()).await;
    assert_eq!(request_user(&mut envoy, "hello").await, "prove it");
    assert_eq!(request_user(&mut envoy, "ann").await, "nobody");
}
