//! Locality-aware load balancing on hosts: clients prefer their region, and their zone only if the
//! Service asks for it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::cluster::{self, Cluster};
use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{NAMESPACE, await_ok, object, send_line, service};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::json;

/// Enough requests for a rotation to reach each of three endpoints, with several workers too.
const REQUESTS: usize = 30;

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_prefers_its_zone_only_if_the_service_asks() -> anyhow::Result<()> {
    check_sidecar(SidecarKind::Native).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_prefers_its_zone_only_if_the_service_asks() -> anyhow::Result<()> {
    check_sidecar(SidecarKind::Envoy).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_prefers_its_zone_only_if_the_service_asks() -> anyhow::Result<()> {
    let listen = ports::free();
    let spec = gateway_spec(&[listener("http", "HTTP", listen.port())]);
    let route = http_route("spread", &[prefix_rule("/", "spread")]);
    let objects = [object("Gateway", GATEWAY, &spec), route];
    check(SidecarSpec::gateway(NAMESPACE, GATEWAY), &objects, listen).await
}

async fn check_sidecar(kind: SidecarKind) -> anyhow::Result<()> {
    let listen = ports::free();
    let upstream = json!({"listen": listen, "service": {"name": "spread", "port": 80}});
    let workload = object("Workload", "local", &json!({"upstreams": [upstream]}));
    let plan = SidecarSpec::client(NAMESPACE, "local").with_kind(kind);
    check(plan, &[workload], listen).await
}

/// Checks a client in `eu/a`, for which `objects` lead from `listen` to the Service `spread`.
async fn check(plan: SidecarSpec, objects: &[String], listen: SocketAddr) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let mut spread = service("spread", "spread", "http");
    spread["spec"]["ports"][0]["targetPort"] = json!("main");
    let mut zonal = spread.clone();
    zonal["spec"]["trafficDistribution"] = json!("PreferSameZone");
    let mut documents = [objects, &[zonal.to_string()]].concat();
    let mut applications = Vec::new();
    for (name, locality) in [("near", "eu/a"), ("region", "eu/b"), ("far", "us/a")] {
        let application = Application::start(name).await?;
        documents.push(replica(name, locality, application.address()));
        applications.push(application);
    }
    let index = cluster.apply(&documents.join("\n---\n")).await?;
    let mut client = Sidecar::prepare(&cluster, plan, |config| {
        config["workload"]["locality"] = json!("eu/a");
    })
    .await?;
    client.restart().await?;
    client.ready().await?;
    client.wait_for_ack(&cluster, index).await?;
    await_ok(listen).await?;

    let expect = async |index: u64, expected: &[&str]| {
        client.wait_for_ack(&cluster, index).await?;
        let mut servers = BTreeSet::new();
        for _ in 0..REQUESTS {
            servers.insert(send_line(listen, "GET /").await?.echoed()?.field("server"));
        }
        ensure!(
            servers.iter().eq(expected),
            "{servers:?} responded, not {expected:?}"
        );
        Ok(())
    };
    let delete = async |name: &str| {
        cluster::delete(&mut cluster.any_admin().await?, "Workload", NAMESPACE, name).await
    };
    expect(
        cluster.apply(&spread.to_string()).await?,
        &["near", "region"],
    )
    .await?;
    expect(cluster.apply(&zonal.to_string()).await?, &["near"]).await?;
    expect(delete("near").await?, &["region"]).await?;
    expect(delete("region").await?, &["far"]).await?;
    client.wait_for_ack(&cluster, delete("far").await?).await?;
    let response = send_line(listen, "GET /").await?;
    ensure!(response.status == 503, "{}", response.status);
    Ok(())
}

/// Builds an endpoint of `spread` without a sidecar.
fn replica(name: &str, locality: &str, address: SocketAddr) -> String {
    let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {"app": "spread"}});
    let ports = json!([{"name": "main", "port": address.port()}]);
    let spec = json!({"addresses": [address.ip()], "locality": locality, "ports": ports});
    let version = "maille.dev/v1alpha1";
    json!({"apiVersion": version, "kind": "Workload", "metadata": metadata, "spec": spec})
        .to_string()
}
