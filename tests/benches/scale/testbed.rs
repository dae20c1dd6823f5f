//! The controllers, the simulated API server and the generators of one run.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::cluster::Cluster;
use maille_tests::simulation::{
    Observations, SimulatedApiServer, SimulatedFleet, SimulatedPod, Topology,
};
use maille_tests::{proc_stats, wait};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use crate::generator::{self, Generator};
use crate::usage::Usage;

pub(crate) const CONTROLLERS: usize = 3;
/// Each second, one pod in this many is replaced.
const CHURN_DIVISOR: u32 = 5_000;
const PROXIES_PER_GENERATOR: u32 = 8_000;
/// The time between two exchanges with the generators.
const ROUND: Duration = Duration::from_millis(200);
/// Limits the proxies that start at once, so that only the restart is a storm.
const STARTING_PROXIES: usize = 200;
/// Each count of the statuses reads all objects.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct CpuTimes {
    pub(crate) controllers: Vec<Duration>,
    /// The API server and all proxies.
    pub(crate) simulation: Duration,
}

pub(crate) struct Testbed {
    generators: Vec<Generator>,
    pub(crate) cluster: Cluster,
    binary: PathBuf,
    without_proxies: Usage,
    pub(crate) api: SimulatedApiServer,
    topology: Topology,
    /// The slots below this have a proxy.
    pub(crate) proxies: u32,
    /// The pods that are replaced each second.
    rate: NonZeroU32,
    /// The number of replacements so far, and the time of the next.
    replaced: u64,
    next_replacement: Instant,
    /// The pods whose proxies start at the end of this round.
    new_pods: Vec<SimulatedPod>,
}

impl Testbed {
    /// Starts everything, and waits until all proxies have their configuration and report.
    pub(crate) async fn start(
        binary: &Path,
        topology: Topology,
        proxies: u32,
    ) -> anyhow::Result<Self> {
        let (pods, services) = (topology.pods, topology.services());
        let rate = rate(topology)?;
        println!(
            "\n{pods} pods, {services} Services, {proxies} proxies, {rate} pods replaced a second"
        );
        println!("  controller: {}", binary.display());
        if topology.has_policies {
            println!("  each Service has a route and an AuthorizationPolicy");
        }
        let empty = Usage::of_empty_mesh(binary).await?;
        let api = SimulatedApiServer::start(topology).await?;
        let watch_api =
            |config: &mut Value| config["kubernetes"] = json!({"kubeconfig": api.kubeconfig()});
        let mut cluster = Cluster::prepare(CONTROLLERS, watch_api).await?;
        let started = Instant::now();
        (0..CONTROLLERS).try_for_each(|index| cluster.start_binary(index, binary))?;
        await_pods(&cluster, pods).await?;
        println!(
            "  all controllers have all pods after {:.1?}",
            started.elapsed()
        );
        await_statuses(&api).await?;
        println!("  all statuses are written after {:.1?}", started.elapsed());
        let without_proxies = Usage::after_start(&cluster).await?;
        without_proxies.print_per_pod(empty, pods);
        let addresses = xds_addresses(&cluster);
        let generators = (0..proxies.div_ceil(PROXIES_PER_GENERATOR))
            .map(|_| Generator::start(topology, &addresses));
        let mut testbed = Self {
            generators: generators.collect::<anyhow::Result<_>>()?,
            cluster,
            binary: binary.to_owned(),
            without_proxies,
            api,
            topology,
            proxies,
            rate,
            replaced: 0,
            next_replacement: Instant::now(),
            new_pods: Vec::new(),
        };
        print!("  without proxies,");
        crate::print_memory(&testbed)?;
        testbed.start_proxies().await?;
        testbed.next_replacement = Instant::now();
        Ok(testbed)
    }

    async fn start_proxies(&mut self) -> anyhow::Result<()> {
        let (started, mut slots) = (Instant::now(), 0..self.proxies);
        let mut seen = Observations::default();
        while !slots.is_empty() || seen.not_reporting > 0 {
            ensure!(
                started.elapsed() < STARTUP_TIMEOUT,
                "{} proxies are not started, and {} do not report: {:?}",
                slots.len(),
                seen.not_reporting,
                seen.errors
            );
            let next = slots
                .by_ref()
                .take(STARTING_PROXIES.saturating_sub(seen.starting));
            let pods: Vec<SimulatedPod> = next.map(|slot| self.api.pod(slot)).collect();
            seen = self.exchange(&pods).await?;
            sleep(ROUND).await;
        }
        println!(
            "  all proxies are ready after a further {:.1?}",
            started.elapsed()
        );
        Ok(())
    }

    /// Replaces pods at a steady rate for one round, and returns what the proxies have seen.
    pub(crate) async fn churn(&mut self) -> anyhow::Result<Observations> {
        let end = Instant::now() + ROUND;
        let before = self.replaced;
        while self.next_replacement < end {
            sleep_until(self.next_replacement).await;
            self.replace(self.topology.churned_slot(self.replaced));
            self.replaced += 1;
            self.next_replacement += Duration::from_secs(1) / self.rate.get();
        }
        if self.replaced == before {
            sleep_until(end).await;
        }
        let pods = std::mem::take(&mut self.new_pods);
        self.exchange(&pods).await
    }

    /// Replaces the pod of a slot.
    pub(crate) fn replace(&mut self, slot: u32) {
        self.new_pods.push(self.api.replace(slot));
    }

    /// Returns up to `count` slots without a proxy, which the churn reaches last.
    pub(crate) fn idle_slots(&self, count: usize) -> Vec<u32> {
        let slots = self.topology.least_churned_slots();
        let idle = slots.filter(|slot| *slot >= self.proxies);
        idle.take(count).collect()
    }

    /// Creates a fleet for proxies in this process.
    pub(crate) fn new_fleet(&self) -> SimulatedFleet {
        SimulatedFleet::new(self.topology, &xds_addresses(&self.cluster))
    }

    /// Returns the index of the leader.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        let observing = gauges(&self.cluster, "kubernetes_observing").await?;
        let leader = observing.iter().position(|it| *it == 1);
        leader.context("no controller watches Kubernetes")
    }

    /// Starts a killed controller, and waits without churn until it has caught up.
    pub(crate) async fn restore_controller(&mut self, index: usize) -> anyhow::Result<()> {
        self.cluster.start_binary(index, &self.binary)?;
        let compare = async || {
            let indexes = gauges(&self.cluster, "mesh_index").await?;
            ensure!(indexes.iter().all(|it| *it == indexes[0]), "{indexes:?}");
            anyhow::Ok(())
        };
        wait::until_slow("the controller catches up", STARTUP_TIMEOUT, compare).await?;
        self.next_replacement = Instant::now();
        Ok(())
    }

    async fn exchange(&mut self, pods: &[SimulatedPod]) -> anyhow::Result<Observations> {
        let (count, proxies) = (self.generators.len(), self.proxies);
        let exchanges = self
            .generators
            .iter_mut()
            .enumerate()
            .map(|(index, generator)| {
                let is_its =
                    |pod: &SimulatedPod| pod.slot < proxies && pod.slot as usize % count == index;
                generator.exchange(pods.iter().copied().filter(is_its).collect())
            });
        Ok(generator::merge(try_join_all(exchanges).await?))
    }

    /// Kills and starts all controllers. Returns the time of a change that every proxy needs, which
    /// is made in between.
    pub(crate) async fn restart_controllers(&mut self) -> anyhow::Result<u64> {
        let processes = self.cluster.controllers.iter_mut();
        try_join_all(processes.filter_map(|it| Some(it.process.take()?.kill()))).await?;
        let changed = self.api.replace(Topology::SHARED_SLOT);
        (0..CONTROLLERS).try_for_each(|index| self.cluster.start_binary(index, &self.binary))?;
        Ok(changed.created)
    }

    pub(crate) fn print_usage(&self) -> anyhow::Result<()> {
        Usage::measure(&self.cluster)?.print_per_proxy(self.without_proxies, self.proxies);
        Ok(())
    }

    /// Returns the highest Raft term.
    pub(crate) async fn term(&self) -> anyhow::Result<u64> {
        // A request to a saturated controller may time out.
        let read = async || gauges(&self.cluster, "raft_term").await;
        let terms =
            wait::until_slow("all controllers report a term", STARTUP_TIMEOUT, read).await?;
        Ok(terms.into_iter().max().unwrap_or_default())
    }

    /// Returns the CPU time since each process started.
    pub(crate) fn cpu(&self) -> anyhow::Result<CpuTimes> {
        let generators = self.generators.iter().filter_map(|it| it.child.id());
        let simulation = generators.chain([std::process::id()]).map(proc_stats::cpu);
        let controllers = self.cluster.controllers.iter();
        let controllers = controllers.map(|it| proc_stats::cpu(it.pid()?));
        Ok(CpuTimes {
            controllers: controllers.collect::<anyhow::Result<_>>()?,
            simulation: simulation.sum::<anyhow::Result<_>>()?,
        })
    }
}

fn xds_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    Vec::from_iter(cluster.controllers.iter().map(|it| it.address("xds")))
}

/// Returns the number of pods that are replaced each second.
fn rate(topology: Topology) -> anyhow::Result<NonZeroU32> {
    match std::env::var("CHURN_RATE") {
        Ok(text) => text.parse().context("CHURN_RATE must be a positive number"),
        Err(_) => Ok(topology.pods.div_ceil(CHURN_DIVISOR).try_into()?),
    }
}

async fn await_pods(cluster: &Cluster, pods: u32) -> anyhow::Result<()> {
    wait::until_slow(
        "all controllers have all pods",
        STARTUP_TIMEOUT,
        async || {
            let counts = gauges(cluster, "mesh_instances").await?;
            ensure!(counts.iter().all(|it| *it == u64::from(pods)), "{counts:?}");
            Ok(())
        },
    )
    .await
}

async fn await_statuses(api: &SimulatedApiServer) -> anyhow::Result<()> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while let pending @ 1.. = api.pending_statuses() {
        ensure!(
            Instant::now() < deadline,
            "{pending} objects have no final status"
        );
        sleep(STATUS_INTERVAL).await;
    }
    Ok(())
}

/// Reads a gauge of each controller.
async fn gauges(cluster: &Cluster, name: &str) -> anyhow::Result<Vec<u64>> {
    try_join_all(cluster.controllers.iter().map(|it| it.gauge(name))).await
}
