//! Applications that log a connection in, not each request (NTLM, Negotiate): it stays its client's.
#![allow(clippy::unwrap_used)]

use super::idle::next_head;
use super::interop;
use crate::snapshot::{Backends, Balancing, Cluster, Endpoint, Endpoints, Protocol, RouteAction};
use crate::testing::apps::{self, LIMIT};
use crate::testing::pair::{Pair, SERVICE, endpoint, forward, route};
use crate::tls::Form;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

const OTHER: &str = "demo/other:80";

/// Knows who calls by two requests on one connection, as with NTLM, and from then on by the connection. Its answers end with `!`.
fn application() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let (mut challenged, mut user) = (false, "nobody".to_owned());
        while let Some(head) = next_head(&mut stream).await {
            let mut lines = head.lines();
            let said = lines.find_map(|line| line.strip_prefix("authorization: NTLM "));
            let answer = match said {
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
            let length = answer.len() + 1;
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{answer}!");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    })
}

/// One request on a connection that stays, and for whom the application takes its client.
async fn ask(client: &mut (impl AsyncRead + AsyncWrite + Unpin), credentials: &str) -> String {
    let credentials = match credentials {
        "" => String::new(),
        said => format!("authorization: NTLM {said}\r\n"),
    };
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\n{credentials}\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    client.flush().await.unwrap();
    let mut answer = Vec::new();
    let reading = async {
        while !answer.ends_with(b"!") {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0);
        }
    };
    tokio::time::timeout(LIMIT, reading).await.unwrap();
    let answer = String::from_utf8(answer).unwrap();
    let (_, body) = answer.split_once("\r\n\r\n").unwrap();
    body.trim_end_matches('!').to_owned()
}

/// A pair whose requests go to three applications in turn, which are two services. `reached`: how an endpoint of the pair's is.
async fn spread(reached: impl Fn(&Pair, SocketAddr) -> Endpoint) -> Pair {
    let pair = Pair::new(application(), Protocol::Http1).await;
    pair.cluster(|cluster| cluster.balancing = Balancing::RoundRobin);
    pair.endpoints([(); 2].map(|()| reached(&pair, application())).into());
    let other = Endpoints {
        name: OTHER.into(),
        endpoints: vec![reached(&pair, application())],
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

async fn is_kept_apart(pair: &Pair) {
    let connect = async || TcpStream::connect(pair.listen).await.unwrap();
    let (mut ann, mut bob) = (connect().await, connect().await);
    assert_eq!(ask(&mut ann, "").await, "nobody");
    for (client, name) in [(&mut ann, "ann"), (&mut bob, "bob")] {
        assert_eq!(ask(client, "hello").await, "prove it");
        assert_eq!(ask(client, name).await, name);
    }
    for _ in 0..8 {
        assert_eq!(ask(&mut ann, "").await, "ann");
        assert_eq!(ask(&mut connect().await, "").await, "nobody");
        assert_eq!(ask(&mut bob, "").await, "bob");
    }
    drop((ann, bob));
    for _ in 0..8 {
        assert_eq!(ask(&mut connect().await, "").await, "nobody");
    }
}

#[tokio::test]
async fn a_login_through_two_sidecars_is_its_clients_alone() {
    let meshed = |pair: &Pair, address| endpoint(address, Some(pair.mesh.port()));
    is_kept_apart(&spread(meshed).await).await;
}

#[tokio::test]
async fn a_login_outside_the_mesh_is_its_clients_alone() {
    is_kept_apart(&spread(|_, address| endpoint(address, None)).await).await;
}

#[tokio::test]
async fn an_envoys_clients_share_a_connection_and_no_login() {
    let application = application();
    let pair = Pair::new(application, Protocol::Http1).await;
    let mut envoy = interop::call(&pair, Form::Http1, application.port()).await;
    assert_eq!(ask(&mut envoy, "hello").await, "prove it");
    assert_eq!(ask(&mut envoy, "ann").await, "nobody");
}
