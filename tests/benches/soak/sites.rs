//! The two peered meshes. The east has the caller, the gateway and a simulated Kubernetes cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{MeshServer, NAMESPACE, await_ok, object, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::simulation::{SimulatedApiServer, Topology};
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use xds_api::maille::v1::HealthRequest;

use crate::clock::{STEP_SECONDS, SteppedClock};

pub(crate) const TOPOLOGY: Topology = Topology {
    pods: 500,
    has_policies: false,
    preloads: false,
};
/// The eastern controller that is never restarted, so that a leak has the whole run to show.
pub(crate) const SURVIVOR: usize = 2;
/// The limit of any wait. It outlasts several elections on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// With these, a record is pruned 27 steps of the clock after it was issued.
const LEAF_LIFETIME: &str = "1h";
const KEEP_ISSUANCE: &str = "1h";
const EXPIRY_METRIC: &str = "maille_certificate_expiration_timestamp_seconds ";

/// A mesh with one permanent server.
pub(crate) struct Site {
    pub(crate) server: MeshServer,
    pub(crate) cluster: Cluster,
}

pub(crate) struct Sites {
    caller: Sidecar,
    gateway: Sidecar,
    pub(crate) east: Site,
    pub(crate) west: Site,
    pub(crate) api: SimulatedApiServer,
    pub(crate) clock: SteppedClock,
    /// The description and the first address of each path that requests take.
    pub(crate) entries: [(&'static str, SocketAddr); 3],
}

impl Sites {
    /// Starts both meshes, and waits until every path works.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let clock = SteppedClock::new().await?;
        let api = SimulatedApiServer::start(TOPOLOGY).await?;
        let east = Site::start(&clock, TRUST_DOMAIN, 3, "web", Some(&api)).await?;
        let west = Site::start(&clock, "west.test", 1, "store", None).await?;
        let export = object("ServiceExport", "store", &Value::Null);
        west.cluster.apply(&export).await?;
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
        wait::until_slow("the Service is imported", TIMEOUT, apply).await?;
        let caller = SidecarSpec::client(NAMESPACE, "caller");
        let gateway = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let sites = Self {
            caller: start_proxy(&clock, &east.cluster, caller).await?,
            gateway: start_proxy(&clock, &east.cluster, gateway).await?,
            east,
            west,
            api,
            clock,
            entries: [
                ("between sidecars", local),
                ("to the peered mesh", imported),
                ("through the gateway", edge),
            ],
        };
        for (_, address) in sites.entries {
            await_ok(address).await?;
        }
        std::fs::create_dir(sites.backups())?;
        Ok(sites)
    }

    /// Returns the directory of the eastern mesh's backups.
    pub(crate) fn backups(&self) -> PathBuf {
        self.east.cluster.path().join("backups")
    }

    /// Returns the proxies that run throughout.
    pub(crate) fn proxies(&self) -> [&Sidecar; 4] {
        [
            &self.caller,
            &self.gateway,
            &self.east.server.sidecar,
            &self.west.server.sidecar,
        ]
    }

    /// Steps the clock, once every proxy has a certificate that outlasts the next round.
    pub(crate) async fn step_clock(&mut self) -> anyhow::Result<()> {
        let needed = self.clock.now() + 2 * STEP_SECONDS;
        for proxy in self.proxies() {
            let condition = format!("{} has renewed its certificate", proxy.node());
            wait::until(&condition, TIMEOUT, async || {
                let metrics = proxy.metrics().await?;
                let expiry = metrics
                    .lines()
                    .find_map(|it| it.strip_prefix(EXPIRY_METRIC));
                let expiry: u64 = expiry.context("the metric is missing")?.parse()?;
                ensure!(expiry >= needed, "it expires at {expiry}, before {needed}");
                anyhow::Ok(())
            })
            .await?;
        }
        self.clock.step()
    }
}

impl Site {
    async fn start(
        clock: &SteppedClock,
        trust_domain: &str,
        controllers: usize,
        server: &str,
        api: Option<&SimulatedApiServer>,
    ) -> anyhow::Result<Self> {
        let customize = |config: &mut Value| {
            config["leafLifetime"] = json!(LEAF_LIFETIME);
            config["keepIssuance"] = json!(KEEP_ISSUANCE);
            // The simulated sidecars must stay where they are.
            config["moveStreamsAbove"] = json!(TOPOLOGY.pods);
            if let Some(api) = api {
                config["kubernetes"] = json!({"kubeconfig": api.kubeconfig()});
            }
        };
        let mut cluster = Cluster::prepare_in(trust_domain, controllers, customize).await?;
        for index in 0..controllers {
            cluster.start_binary(index, &clock.controller.path)?;
        }
        cluster.ready().await?;
        let definition = service(server, server, "http").to_string();
        cluster.apply(&definition).await?;
        let server = start_server(clock, &cluster, server, server).await?;
        Ok(Self { server, cluster })
    }

    /// Waits until the controllers use the time of the last write. They distrust a step of their
    /// clock until they have compared it with each other's.
    pub(crate) async fn await_clocks(&self) -> anyhow::Result<()> {
        for index in self.cluster.running() {
            wait::until("a controller accepts the time", TIMEOUT, async || {
                let mut admin = self.cluster.admin(index).await?;
                let health = admin.health(HealthRequest::default()).await?.into_inner();
                let lag = health.cluster_time_ahead_seconds;
                ensure!(lag < STEP_SECONDS / 2, "its clock lags by {lag} s");
                anyhow::Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

/// Starts an application and its sidecar, as a server of the Service `app`.
pub(crate) async fn start_server(
    clock: &SteppedClock,
    cluster: &Cluster,
    name: &str,
    app: &str,
) -> anyhow::Result<MeshServer> {
    let address = ports::free();
    let plan = SidecarSpec::server(NAMESPACE, name, "http", address).label("app", app);
    Ok(MeshServer {
        application: Application::start_at(name, address).await?,
        sidecar: start_proxy(clock, cluster, plan).await?,
    })
}

async fn start_proxy(
    clock: &SteppedClock,
    cluster: &Cluster,
    plan: SidecarSpec,
) -> anyhow::Result<Sidecar> {
    let prepare = async || Sidecar::prepare(cluster, plan.clone(), |_| ()).await;
    let mut sidecar = wait::until("a join token is created", TIMEOUT, prepare).await?;
    sidecar.restart_as(&clock.proxy.path).await?;
    sidecar.ready().await?;
    Ok(sidecar)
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
