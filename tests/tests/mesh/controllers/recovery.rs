//! Disaster recovery from one remaining disk: the mesh and its clients continue, and an old disk
//! cannot cause split brain.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::identity;
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::ports;
use maille_tests::process::{self, ProcessOutput};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::wait;
use serde_json::json;

use crate::controllers::members::{expect_start_failure, wait_for_voter};
use crate::controllers::monotonic_versions::{applied_version, parse_version, versioned_route};

/// The command reads a small log and probes two controllers.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time from a write until it reaches a client that had lost its controller.
const PUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `maille-controller recover` on the first controller's data directory.
async fn recover(cluster: &Cluster, extra: &[&str]) -> anyhow::Result<ProcessOutput> {
    let config = cluster.config_file("c1");
    let config = config.to_str().context("the path is not UTF-8")?;
    let arguments = [&["recover", "--config", config][..], extra].concat();
    process::run(&Binaries::get().controller(), &arguments, RECOVER_TIMEOUT).await
}

/// Checks that recovery fails with `expected` in its error.
async fn expect_recover_error(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    let output = recover(cluster, &["--yes"]).await?;
    ensure!(
        output.code == Some(3) && output.stderr.contains(expected),
        "{output:?}"
    );
    Ok(())
}

/// Two clients, and the versions that each was seen to apply, in order.
struct Clients {
    fleet: Fleet,
    sidecar: Sidecar,
    versions: [Vec<u64>; 2],
}

impl Clients {
    async fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let fleet = Fleet::start_at(cluster, NAMESPACE, [0], "out/told.shop:80", "").await?;
        let sidecar = Sidecar::start(cluster, SidecarSpec::client(NAMESPACE, "native")).await?;
        let upstream = json!({"listen": ports::free(), "service": {"name": "told", "port": 80}});
        let spec = json!({"serviceAccount": "native", "upstreams": [upstream]});
        cluster.apply(&object("Workload", "native", &spec)).await?;
        Ok(Self {
            fleet,
            sidecar,
            versions: Default::default(),
        })
    }

    /// Waits until both clients apply version `number`, and checks that neither went backwards.
    async fn wait_for_version(&mut self, number: u64) -> anyhow::Result<()> {
        let condition = format!("both clients have version {number}");
        wait::until(&condition, PUSH_TIMEOUT, async || {
            let received = self.fleet.take_updates(0).into_iter();
            let new_versions =
                received.filter_map(|item| parse_version(item.body.as_deref().unwrap_or_default()));
            self.versions[0].extend(new_versions);
            self.versions[1].extend(applied_version(&self.sidecar).await?);
            let both = self
                .versions
                .iter()
                .all(|item| item.last() == Some(&number));
            wait::ensure(both, format!("{:?}", self.versions)).map_err(anyhow::Error::msg)
        })
        .await?;
        let is_monotonic = self.versions.iter().all(|item| item.is_sorted());
        ensure!(is_monotonic, "a client went back: {:?}", self.versions);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mesh_recovers_from_one_disk_of_three() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let manifest = format!("{:#}", service("told", "told", "http"));
    cluster
        .apply(&[manifest, versioned_route(0)].join("\n---\n"))
        .await?;
    let mut clients = Clients::start(&cluster).await?;
    cluster.apply(&versioned_route(1)).await?;
    clients.wait_for_version(1).await?;
    cluster.converged().await?;
    let before = cluster.status(0).await?;

    expect_recover_error(&cluster, "is in use by another process").await?;
    cluster.kill(2).await?;
    cluster.kill(0).await?;
    expect_recover_error(&cluster, "c2 at ").await?;
    cluster.kill(1).await?;
    let plan = recover(&cluster, &[]).await?;
    ensure!(
        plan.code == Some(0)
            && ["last entry", "c2 (", "c3 (", "Nothing was changed"]
                .iter()
                .all(|expected| plan.stdout.contains(expected)),
        "{plan:?}"
    );
    let recovered = recover(&cluster, &["--yes"]).await?;
    ensure!(
        recovered.code == Some(0) && recovered.stdout.contains("Recovered:"),
        "{recovered:?}"
    );

    // Alone, it becomes the leader and issues certificates, also to a new client.
    cluster.start(0)?;
    cluster.ready().await?;
    let after = cluster.status(0).await?;
    ensure!(
        after.cluster_id == before.cluster_id && after.objects == before.objects,
        "{before:?} and then {after:?}"
    );
    cluster.apply(&versioned_route(2)).await?;
    clients.wait_for_version(2).await?;
    identity::obtain(&cluster, NAMESPACE, "late").await?;

    // A controller with an old disk returns.
    expect_start_failure(
        &mut cluster,
        1,
        "recovered without this controller's data directory",
    )
    .await?;

    for name in ["c4", "c5"] {
        let new = cluster.join(name).await?;
        cluster.start(new)?;
        wait_for_voter(&cluster, name).await?;
    }
    cluster.converged().await?;
    // Three voters tolerate one failure.
    cluster.kill(3).await?;
    wait::until("a write is accepted again", PUSH_TIMEOUT, async || {
        cluster.apply(&versioned_route(3)).await
    })
    .await?;
    clients.wait_for_version(3).await
}
