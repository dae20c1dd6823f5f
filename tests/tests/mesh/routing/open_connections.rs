//! Open streams and connections cost a replica no turns, at a sidecar and at a gateway. Otherwise
//! a new replica, or one that closes every connection at once, would get all the traffic.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::gateway::{GATEWAY, gateway_spec, listener, parent};
use maille_tests::mesh::{Mesh, NAMESPACE, object, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(20);
const CONNECTIONS: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_closes_at_once_gets_only_its_share() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    let holding = replica("holding", "HTTP/1.1 200 OK\r\n\r\n").await?;
    let closing = "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
    let closing = replica("closing", closing).await?;
    let mut objects = vec![holding.to_string(), closing.to_string()];
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for (name, protocol) in [("http", "HTTP"), ("tcp", "TCP")] {
        let edge = ports::free();
        addresses.push(edge);
        addresses.extend(mesh.add_services(name, &[(name, "pool")]).await?);
        let mut service = service(name, "pool", name);
        service["spec"]["ports"][0]["targetPort"] = json!("main");
        objects.push(service.to_string());
        listeners.push(listener(name, protocol, edge.port()));
        let mut parent = parent();
        parent["sectionName"] = json!(name);
        let rule = json!({"backendRefs": [{"name": name, "port": 80}]});
        let spec = json!({"parentRefs": [parent], "rules": [rule]});
        objects.push(object(&format!("{protocol}Route"), name, &spec));
    }
    objects.push(object("Gateway", GATEWAY, &gateway_spec(&listeners)));
    mesh.apply(&objects.join("\n---\n")).await?;
    let _gateway = Sidecar::start(&mesh.cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;

    for address in addresses {
        wait::until("a replica responds", TIMEOUT, async || open(address).await).await?;
        let mut held = Vec::new();
        for _ in 0..CONNECTIONS {
            held.extend(open(address).await?);
        }
        let count = held.len();
        ensure!(
            count.abs_diff(CONNECTIONS / 2) <= 2,
            "{address}: {count} of {CONNECTIONS} are open"
        );
    }
    Ok(())
}

/// Starts a server that sends `head`, and closes unless that has status 200. Returns its Workload.
async fn replica(name: &str, head: &'static str) -> anyhow::Result<Value> {
    let address = opaque::serve(move |mut stream| async move {
        let mut request = [0; 4096];
        let length = stream.read(&mut request).await?;
        stream.write_all(head.as_bytes()).await?;
        if length > 0 && head.contains("200") {
            stream.read_to_end(&mut Vec::new()).await?;
        }
        std::io::Result::Ok(())
    })
    .await?;
    Ok(json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": "pool"}},
        "spec": {"addresses": [address.ip()], "ports": [{"name": "main", "port": address.port()}]},
    }))
}

/// Sends a request, and returns the connection if the replica keeps it open.
async fn open(address: SocketAddr) -> anyhow::Result<Option<TcpStream>> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: pool\r\n\r\n")
        .await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(
        status.starts_with(b"HTTP/1.1 20"),
        "{}",
        status.escape_ascii()
    );
    Ok(status.ends_with(b"200").then_some(stream))
}
