//! One controller with an [`Estate`]: its pods in a simulated API server, and their sidecars.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::{Cluster, new_writer_id};
use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::process::{self, ProcessOutput};
use maille_tests::simulation::{SimulatedApiServer, Topology};
use maille_tests::{ports, wait};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use xds_api::maille::v1 as api;

use crate::estate::Estate;
use crate::sidecar::QuietSidecar;

/// Makes resident memory follow the heap. The threads' caches would hide a megabyte of growth,
/// which is half of that in the smaller mesh.
const ALLOCATOR_SETTINGS: &str = "_RJEM_MALLOC_CONF=dirty_decay_ms:0,tcache:false";
/// Below the pending handshakes that the controller allows one address.
const CONNECTING_SIDECARS: usize = 4;
/// Far beyond any step at the default sizes.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Testbed {
    pub(crate) estate: Estate,
    pub(crate) cluster: Cluster,
    pub(crate) webhook: SocketAddr,
    pub(crate) is_hung: watch::Sender<bool>,
    /// An empty mesh to peer with.
    peer: Cluster,
    api: SimulatedApiServer,
    sidecars: JoinSet<anyhow::Result<Infallible>>,
}

impl Testbed {
    /// Starts everything, and waits until all sidecars have their configuration.
    pub(crate) async fn start(estate: Estate) -> anyhow::Result<Self> {
        let empty = Topology {
            pods: 0,
            has_policies: false,
            preloads: false,
        };
        let api = SimulatedApiServer::start(empty).await?;
        for (plural, object) in estate.kubernetes_objects() {
            api.create(plural, object);
        }
        let webhook = ports::free();
        let mut cluster = Cluster::prepare(1, |config| {
            config["kubernetes"] = json!({"kubeconfig": api.kubeconfig()});
            config["webhook"] = json!({"listen": webhook});
            config["injection"] = json!({
                "proxyImage": "proxy", "initImage": "init", "controllers": ["controller:4700"],
            });
        })
        .await?;
        cluster.start_with_environment(0, &[ALLOCATOR_SETTINGS])?;
        cluster.ready().await?;
        wait::until("the controller has all pods", TIMEOUT, async || {
            let count = cluster.controllers[0].gauge("mesh_instances").await?;
            ensure!(count == estate.size as u64, "it has {count}");
            Ok(())
        })
        .await?;
        let manifest = estate.manifest(&inline_issuer_and_token()?.0);
        std::fs::write(cluster.path().join("all.yaml"), manifest)?;
        let mut testbed = Self {
            estate,
            cluster,
            webhook,
            is_hung: watch::Sender::new(false),
            peer: Cluster::bootstrap_in("peer.test", 1, |_| ()).await?,
            api,
            sidecars: JoinSet::new(),
        };
        testbed.script("maille apply -f all.yaml").await?;
        testbed.start_sidecars().await?;
        testbed.script("maille apply -f all.yaml --wait").await?;
        Ok(testbed)
    }

    async fn start_sidecars(&mut self) -> anyhow::Result<()> {
        let controller = self.cluster.controllers[0].address("xds");
        let mut connected = stream::iter(self.estate.applications())
            .map(|application| QuietSidecar::connect(controller, application))
            .buffer_unordered(CONNECTING_SIDECARS);
        while let Some(sidecar) = connected.try_next().await? {
            self.sidecars.spawn(sidecar.run(self.is_hung.subscribe()));
        }
        Ok(())
    }

    /// Fails if a sidecar has lost its connection, which would make later rows cheaper.
    pub(crate) fn check_sidecars(&mut self) -> anyhow::Result<()> {
        match self.sidecars.try_join_next() {
            Some(result) => match result?.context("a sidecar has stopped")? {},
            None => Ok(()),
        }
    }

    /// Runs bash in the cluster's directory, where `maille` reaches the controller. `$PEER` is the
    /// admin directory of another mesh, and `$CLUSTER` the kubeconfig.
    pub(crate) async fn shell(&self, script: &str) -> anyhow::Result<ProcessOutput> {
        let directory = self.cluster.path().display();
        let binaries = Binaries::get().directory().display();
        let arguments = [
            "-i".to_owned(),
            format!("--chdir={directory}"),
            format!("PATH={binaries}:{}", std::env::var("PATH")?),
            format!("HOME={directory}"),
            format!("MAILLE_ADMIN={directory}/admin"),
            format!("PEER={}", self.peer.credentials.directory().display()),
            format!("CLUSTER={}", self.api.kubeconfig().display()),
            "bash".to_owned(),
            "-c".to_owned(),
            script.to_owned(),
        ];
        process::run(Path::new("env"), &arguments, TIMEOUT).await
    }

    /// Runs a script like [`Testbed::shell`], and fails if one of its commands does.
    pub(crate) async fn script(&self, script: &str) -> anyhow::Result<()> {
        let output = self.shell(&format!("set -e\n{script}")).await?;
        let last_lines = Vec::from_iter(output.stderr.lines().rev().take(5));
        ensure!(output.code == Some(0), "`{script}` failed: {last_lines:?}");
        Ok(())
    }

    /// Starts a rollout, and leaves it at its first stage.
    pub(crate) async fn stage(&self, text: String) -> anyhow::Result<()> {
        let file = "input.yaml".to_owned();
        let request = api::StageRequest {
            documents: vec![api::Document { file, text }],
            share: 50,
            client: new_writer_id(),
            sequence: 1,
            ..api::StageRequest::default()
        };
        self.cluster.admin(0).await?.stage(request).await?;
        Ok(())
    }
}
