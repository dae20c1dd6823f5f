//! The disks of most controllers are lost for good: the mesh goes on from one that is left, for its clients, too, and no old disk makes a second one.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::identity;
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::ports;
use maille_tests::process::{self, Finished};
use maille_tests::sidecar::{Plan, Sidecar};
use maille_tests::wait;
use serde_json::json;

use crate::members::{is_refused, is_voter};
use crate::monotonic_versions::{applied, mark, marked};

/// It reads a small log, and asks two controllers.
const RECOVER_LIMIT: Duration = Duration::from_secs(30);
/// From a write to its being at a client that had lost its controller.
const TOLD_LIMIT: Duration = Duration::from_secs(60);

/// `maille-controller recover` on the disk of the first.
async fn recover(cluster: &Cluster, more: &[&str]) -> anyhow::Result<Finished> {
    let config = cluster.config_file("c1");
    let config = config.to_str().context("a path of the test's own")?;
    let arguments = [&["recover", "--config", config][..], more].concat();
    process::run(&Binaries::get().controller(), &arguments, RECOVER_LIMIT).await
}

/// It refuses, for this reason.
async fn refuses(cluster: &Cluster, words: &str) -> anyhow::Result<()> {
    let refused = recover(cluster, &["--yes"]).await?;
    ensure!(
        refused.code == Some(3) && refused.err.contains(words),
        "{refused:?}"
    );
    Ok(())
}

/// Two clients, and every version that each was seen to act on, in order.
struct Clients {
    fleet: Fleet,
    sidecar: Sidecar,
    seen: [Vec<u64>; 2],
}

impl Clients {
    async fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let fleet = Fleet::start_at(cluster, NAMESPACE, [0], "out/told.shop:80", "").await?;
        let sidecar = Sidecar::start(cluster, Plan::caller(NAMESPACE, "native")).await?;
        let upstream = json!({"listen": ports::free(), "service": {"name": "told", "port": 80}});
        let spec = json!({"serviceAccount": "native", "upstreams": [upstream]});
        cluster.apply(&object("Workload", "native", &spec)).await?;
        Ok(Self {
            fleet,
            sidecar,
            seen: Default::default(),
        })
    }

    /// Waits until both act on this version; neither may ever have gone back.
    async fn have(&mut self, number: u64) -> anyhow::Result<()> {
        let what = format!("both clients have version {number}");
        wait::until(&what, TOLD_LIMIT, async || {
            let came = self.fleet.taken(0).into_iter();
            let marks = came.filter_map(|one| mark(one.body.as_deref().unwrap_or_default()));
            self.seen[0].extend(marks);
            self.seen[1].extend(applied(&self.sidecar).await?);
            let both = self.seen.iter().all(|one| one.last() == Some(&number));
            wait::ensure(both, format!("{:?}", self.seen)).map_err(anyhow::Error::msg)
        })
        .await?;
        let forward = self.seen.iter().all(|one| one.is_sorted());
        ensure!(forward, "a client went back: {:?}", self.seen);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_disk_of_three_carries_the_mesh_on() -> anyhow::Result<()> {
    let mut cluster = Cluster::found(3).await?;
    let told = format!("{:#}", service("told", "told", "http"));
    cluster.apply(&[told, marked(0)].join("\n---\n")).await?;
    let mut clients = Clients::start(&cluster).await?;
    cluster.apply(&marked(1)).await?;
    clients.have(1).await?;
    cluster.agreed().await?;
    let before = cluster.status(0).await?;

    refuses(&cluster, "is in use by another process").await?;
    cluster.kill(2).await?;
    cluster.kill(0).await?;
    refuses(&cluster, "c2 at ").await?;
    cluster.kill(1).await?;
    let plan = recover(&cluster, &[]).await?;
    ensure!(
        plan.code == Some(0)
            && ["last entry", "c2 (", "c3 (", "Nothing was changed"]
                .iter()
                .all(|words| plan.out.contains(words)),
        "{plan:?}"
    );
    let done = recover(&cluster, &["--yes"]).await?;
    ensure!(
        done.code == Some(0) && done.out.contains("Recovered:"),
        "{done:?}"
    );

    // Alone it leads, and issues: to a client that has never been there, too.
    cluster.start(0)?;
    cluster.ready().await?;
    let after = cluster.status(0).await?;
    ensure!(
        after.cluster_id == before.cluster_id && after.objects == before.objects,
        "{before:?} and then {after:?}"
    );
    cluster.apply(&marked(2)).await?;
    clients.have(2).await?;
    identity::obtain(&cluster, NAMESPACE, "late").await?;

    // An old disk comes back.
    is_refused(
        &mut cluster,
        1,
        "recovered without this controller's data directory",
    )
    .await?;

    for name in ["c4", "c5"] {
        let new = cluster.join(name).await?;
        cluster.start(new)?;
        is_voter(&cluster, name).await?;
    }
    cluster.agreed().await?;
    // Three vote: one may die.
    cluster.kill(3).await?;
    wait::until("a write is accepted again", TOLD_LIMIT, async || {
        cluster.apply(&marked(3)).await
    })
    .await?;
    clients.have(3).await
}
