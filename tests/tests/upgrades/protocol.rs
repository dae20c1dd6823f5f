//! A current sidecar and a released one understand each other over `maille/1`.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{self, NAMESPACE, object, service};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{opaque, ports};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{RELEASE, start_sidecar};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Responds with the head of the request, in a chunk that trailers follow.
async fn reflect(mut stream: TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
            return;
        }
    }
    let head = String::from_utf8_lossy(&head);
    let rest = if head.starts_with("HEAD ") {
        "Content-Length: 500\r\n\r\n".to_owned()
    } else {
        let chunks = format!("{:x}\r\n{head}\r\n0\r\nX-Sum: 1\r\n\r\n", head.len());
        format!("Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n{chunks}")
    };
    let response = format!("HTTP/1.1 200 Fine\r\nConnection: close\r\n{rest}");
    stream.write_all(response.as_bytes()).await.ok();
}

/// Sends a request, and returns the response in lower case.
async fn send(listener: SocketAddr, method: &str, fields: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(listener).await?;
    let head = format!("{method} / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{fields}\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut response)).await??;
    Ok(response.to_lowercase())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_sidecar_is_sent_nothing_that_it_does_not_understand() -> anyhow::Result<()> {
    let (old, new) = (&Binaries::released(RELEASE), Binaries::get());
    let cluster = Cluster::bootstrap(1).await?;
    for (name, client, server) in [("to-old", new, old), ("to-new", old, new)] {
        let (listener, caller) = (ports::free(), format!("caller-{name}"));
        let upstream = json!({"listen": listener, "service": {"name": name, "port": 80}});
        let spec = json!({"serviceAccount": caller, "upstreams": [upstream]});
        cluster
            .apply(&service(name, name, "http").to_string())
            .await?;
        cluster.apply(&object("Workload", &caller, &spec)).await?;
        let plan = SidecarSpec::server(NAMESPACE, name, "http", opaque::serve(reflect).await?);
        let _server = start_sidecar(&cluster, plan.label("app", name), server).await?;
        let _client =
            start_sidecar(&cluster, SidecarSpec::client(NAMESPACE, &caller), client).await?;
        mesh::await_ok(listener).await?;

        let response = send(listener, "GET", "TE: trailers\r\nSOAPAction: a\r\n").await?;
        ensure!(
            response.contains("\r\nsoapaction: a\r\n"),
            "{name}: {response}"
        );
        ensure!(
            response.ends_with("\r\nx-sum: 1\r\n\r\n"),
            "{name}: {response}"
        );
        ensure!(!response.contains("maille-"), "{name}: {response}");

        let offer = "Connection: Upgrade\r\nUpgrade: TLS/1.2\r\n";
        let response = send(listener, "HEAD", offer).await?;
        ensure!(response.starts_with("http/1.1 200 "), "{name}: {response}");

        if name == "to-old" {
            let large = format!("X-Large: {}\r\n", "a".repeat(500_000));
            let response = send(listener, "GET", &large).await?;
            ensure!(response.starts_with("http/1.1 200 "), "{response:.1000}");
        }
    }
    Ok(())
}
