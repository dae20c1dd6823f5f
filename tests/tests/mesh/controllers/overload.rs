//! Controllers with a memory limit, and more proxies than fit.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::cluster::{Cluster, Controller};
use maille_tests::mesh::{Mesh, NAMESPACE, object, service};
use maille_tests::simulation::{SimulatedApiServer, SimulatedFleet, Topology, unix_millis};
use maille_tests::{identity, proc_stats, wait};
use serde_json::json;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(240);
const TWO_LEASES: Duration = Duration::from_secs(30);
/// The memory that each controller gets beyond its size without proxies.
const SPARE_BYTES: u64 = 36 << 20;
/// About 550 fit.
const PROXIES: u32 = 1_500;
/// The pods raise the limit, and with it the margin for the Raft log and for waiting connections.
const PODS: u32 = 6_000;

/// A cgroup with one process. Dropping it returns the process to the parent.
struct MemoryCgroup {
    directory: PathBuf,
    limit_file: &'static str,
    pid: String,
}

impl MemoryCgroup {
    fn confine(controller: &Controller) -> anyhow::Result<Self> {
        let cgroups = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, limit_file) = match cgroups.lines().find_map(|it| it.split_once(":memory:")) {
            Some((_, own)) => (format!("/memory{own}"), "memory.limit_in_bytes"),
            // In version 2, a cgroup with processes cannot limit its children.
            None => (String::new(), "memory.max"),
        };
        let pid = controller.pid()?.to_string();
        let directory = PathBuf::from(format!("/sys/fs/cgroup{parent}/maille-test-{pid}"));
        fs::create_dir(&directory).context("cannot create a cgroup; run this test as root")?;
        let this = Self {
            directory,
            limit_file,
            pid,
        };
        fs::write(this.directory.join("cgroup.procs"), &this.pid)?;
        Ok(this)
    }

    fn set_limit(&self, bytes: u64) -> std::io::Result<()> {
        fs::write(self.directory.join(self.limit_file), bytes.to_string())
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        fs::write(self.directory.with_file_name("cgroup.procs"), &self.pid).ok();
        fs::remove_dir(&self.directory).ok();
    }
}

/// Returns the sum of a gauge over the running controllers.
async fn total(cluster: &Cluster, gauge: &str) -> anyhow::Result<u64> {
    let mut sum = 0;
    for index in cluster.running() {
        sum += cluster.controllers[index].gauge(gauge).await?;
    }
    Ok(sum)
}

async fn await_total(cluster: &Cluster, gauge: &str, expected: u32) -> anyhow::Result<()> {
    wait::until_slow(&format!("{gauge} is {expected}"), TIMEOUT, async || {
        let sum = total(cluster, gauge).await?;
        ensure!(sum == u64::from(expected), "it is {sum}");
        Ok(())
    })
    .await
}

mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_overloaded_controller_counts_on_no_absent_proxy() -> anyhow::Result<()> {
        let mut mesh = Mesh::start("http", &[]).await?;
        identity::obtain(&mesh.cluster, NAMESPACE, "shed").await?;
        let (cluster, controller) = (&mesh.cluster, &mesh.cluster.controllers[0]);
        cluster
            .apply(&service("api", "api", "http").to_string())
            .await?;
        let apply = async |requests: u32| {
            let limit = json!({"targetRef": {"name": "api"}, "total": {"requests": requests}});
            let policy = object("RateLimitPolicy", "api", &limit);
            cluster
                .cli_with_file(&["apply", "--wait=3s"], &policy)
                .await
        };
        let output = apply(8).await?;
        ensure!(output.code == Some(0), "{output:?}");

        // Only later allocations are charged to the cgroup, so the kernel kills nothing.
        let cgroup = MemoryCgroup::confine(controller)?;
        cgroup.set_limit(proc_stats::anonymous(controller.pid()?)? << 10)?;
        await_total(cluster, "memory_pressure", 1).await?;
        let output = apply(9).await?;
        let words = ["may reject proxies", "shop/shed (not connected"];
        let is_reported = words.iter().all(|it| output.stderr.contains(it));
        ensure!(output.code != Some(0) && is_reported, "{output:?}");

        let sidecar = mesh.caller.process.take();
        sidecar.context("no sidecar")?.kill().await?;
        let expired = timeout(TWO_LEASES, await_total(cluster, "mesh_instances", 0)).await;
        ensure!(expired.is_err(), "the lease has expired");
        cgroup.set_limit(1 << 30)?;
        await_total(cluster, "mesh_instances", 0).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn overload_does_not_cascade() -> anyhow::Result<()> {
        proc_stats::raise_open_files()?;
        let topology = Topology {
            pods: PODS,
            has_policies: false,
            preloads: false,
        };
        let api = SimulatedApiServer::start(topology).await?;
        let mut cluster = Cluster::prepare(3, |config| {
            config["kubernetes"] = json!({"kubeconfig": api.kubeconfig()});
            config["leafLifetime"] = json!("3m");
            // The proxies and the controllers share the processors.
            config["raftMultiplier"] = json!(5);
            config["acceptPerSecond"] = json!(50);
            config["acceptBurst"] = json!(50);
        })
        .await?;
        let mut cgroups = Vec::new();
        for index in 0..3 {
            cluster.start(index)?;
            // Memory stays charged to the cgroup in which it was allocated.
            cgroups.push(MemoryCgroup::confine(&cluster.controllers[index])?);
        }
        await_total(&cluster, "mesh_instances", 3 * PODS).await?;
        let leader = cluster.ready().await?;
        let limit =
            (proc_stats::anonymous(cluster.controllers[leader].pid()?)? << 10) + SPARE_BYTES;
        cgroups.iter().try_for_each(|it| it.set_limit(limit))?;
        let check = Checker::for_hosts(&cluster);
        check.passes("controller-memory").await?;

        let addresses = Vec::from_iter(cluster.controllers.iter().map(|it| it.address("xds")));
        let mut fleet = SimulatedFleet::new(topology, &addresses);
        (0..PROXIES).for_each(|slot| fleet.start(api.pod(slot)));
        await_total(&cluster, "memory_pressure", 3 * 2).await?;
        await_total(&cluster, "load_streams", 0).await?;
        await_total(&cluster, "traffic_bytes", 0).await?;
        let fit = total(&cluster, "xds_streams").await?;
        println!(
            "{fit} of {PROXIES} proxies fit into three times {} MiB",
            limit >> 20
        );
        ensure!((120..=u64::from(PROXIES) / 2).contains(&fit));
        let words = ["rejects proxies", "resources.limits.memory", "MemoryMax"];
        check.fails("controller-memory", &words).await?;

        cluster.kill(leader).await?;
        let killed_at = unix_millis();
        wait::until_slow("every proxy renews", 2 * TIMEOUT, async || {
            ensure!(fleet.take_observations().renewed_as_of > Some(killed_at));
            Ok(())
        })
        .await?;
        let connected = total(&cluster, "xds_streams").await?;
        println!("{connected} proxies are connected to the survivors");
        ensure!(connected >= fit / 4);

        cgroups.iter().try_for_each(|it| it.set_limit(1 << 30))?;
        await_total(&cluster, "memory_pressure", 0).await?;
        wait::until_slow("the mesh recovers", TIMEOUT, async || {
            let waiting = fleet.take_observations().starting;
            ensure!(waiting == 0, "{waiting} proxies have no configuration");
            ensure!(total(&cluster, "traffic_bytes").await? > 0);
            Ok(())
        })
        .await
    }
}
