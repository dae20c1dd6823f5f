//! Hosts that are set up by the guide, each in its own network namespace.

mod application_ports;
mod by_address;
mod combinations;
mod full_tier;
mod links;
mod listed_ports;
mod lost_peers;
mod preloading;
mod short_connections;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::Host;
use maille_tests::mesh::NAMESPACE;
use maille_tests::sidecar::SidecarSpec;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Describes a workload whose application listens on these ports, each with its protocol.
fn workload(name: &str, ports: &[(u16, &str)]) -> SidecarSpec {
    let port = |&(port, protocol): &(u16, &str)| {
        let application = SocketAddr::from(([127, 0, 0, 1], port));
        (format!("p{port}"), port, protocol.to_owned(), application)
    };
    SidecarSpec {
        ports: ports.iter().map(port).collect(),
        ..SidecarSpec::client(NAMESPACE, name)
    }
}

/// Sets `mtls` in MeshSettings, and waits until the hosts have it.
async fn set_mtls(cluster: &Cluster, hosts: &[&Host], mtls: Value) -> anyhow::Result<()> {
    let settings = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": {"name": "default"},
        "spec": {"mtls": mtls},
    });
    let index = cluster.apply(&settings.to_string()).await?;
    for host in hosts {
        host.sidecar()?.wait_for_ack(cluster, index).await?;
    }
    Ok(())
}

async fn resolve(host: &str, port: u16) -> anyhow::Result<SocketAddr> {
    let mut found = tokio::net::lookup_host((host, port)).await?;
    found.find(SocketAddr::is_ipv4).context("no IPv4 address")
}

/// Sends a request, and returns whether the application saw a client's identity.
async fn is_identified(address: SocketAddr) -> anyhow::Result<bool> {
    let response = client::get(address, "/").await?;
    ensure!(
        response.status == 200,
        "{} {}",
        response.status,
        response.body
    );
    let identity = response.echoed()?.header("x-forwarded-client-cert");
    Ok(identity.contains("URI=spiffe://"))
}
