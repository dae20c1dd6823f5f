//! The two peered meshes. The east has the caller, the gateway and a simulated Kubernetes cluster.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, object, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::simulation::{SimulatedApiServer, Topology};
use maille_tests::{ports, wait};
use serde_json::{Value, json};

pub(crate) const TOPOLOGY: Topology = Topology {
    pods: 200,
    has_policies: false,
};
const LEAF_LIFETIME: &str = "5m";
/// A tenth of the default, so that the log is compacted several times in each quarter of an hour.
const SNAPSHOT_EVERY: u64 = 1_000;
const PEERING_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Sites {
    pub(crate) east: Mesh,
    pub(crate) west: Mesh,
    pub(crate) gateway: Sidecar,
    pub(crate) api: SimulatedApiServer,
    /// The description and the first address of each path that requests take.
    pub(crate) entries: [(&'static str, SocketAddr); 3],
}

impl Sites {
    /// Starts both meshes, and waits until every path works.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let api = SimulatedApiServer::start(TOPOLOGY).await?;
        let east = site(TRUST_DOMAIN, 3, "web", Some(&api)).await?;
        let west = site("west.test", 1, "store", None).await?;
        let export = object("ServiceExport", "store", &Value::Null);
        west.apply(&export).await?;
        let invitation = peering(&west.cluster, &["invite"]).await?;
        peering(&east.cluster, &["accept", invitation.trim()]).await?;

        let [local, imported, edge] = [(); 3].map(|()| ports::free());
        let upstreams = json!({"upstreams": [
            {"listen": local, "service": {"name": "web", "port": 80}},
            {"listen": imported, "service": {"kind": "ServiceImport", "name": "store", "port": 80}},
        ]});
        let gateway = gateway_spec(&[listener("http", "HTTP", edge.port())]);
        let objects = [
            object("Workload", "caller", &upstreams),
            object("Gateway", GATEWAY, &gateway),
            http_route("edge", &[prefix_rule("/", "web")]),
        ];
        let apply = async || east.cluster.apply(&objects.join("\n---\n")).await;
        wait::until_slow("the Service is imported", PEERING_TIMEOUT, apply).await?;
        let gateway =
            Sidecar::start(&east.cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;
        let entries = [
            ("between sidecars", local),
            ("to the peered mesh", imported),
            ("through the gateway", edge),
        ];
        for (_, address) in entries {
            await_ok(address).await?;
        }
        Ok(Self {
            east,
            west,
            gateway,
            api,
            entries,
        })
    }
}

/// Starts a mesh with one server and its Service.
async fn site(
    trust_domain: &str,
    controllers: usize,
    server: &str,
    api: Option<&SimulatedApiServer>,
) -> anyhow::Result<Mesh> {
    let customize = |config: &mut Value| {
        config["leafLifetime"] = json!(LEAF_LIFETIME);
        config["snapshotEvery"] = json!(SNAPSHOT_EVERY);
        if let Some(api) = api {
            config["kubernetes"] = json!({"kubeconfig": api.kubeconfig()});
        }
    };
    let cluster = Cluster::bootstrap_in(trust_domain, controllers, customize).await?;
    let mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &[server]).await?;
    mesh.apply(&service(server, server, "http").to_string())
        .await?;
    Ok(mesh)
}

/// Runs a `maille peering` command with the cluster's own addresses, and returns its output.
async fn peering(cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<String> {
    let controllers = cluster.controllers.iter();
    let flags = Vec::from_iter(controllers.map(|it| format!("--at={}", it.address("xds"))));
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let output = cluster
        .cli(&[&["peering"], arguments, &flags].concat())
        .await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(output.stdout)
}
