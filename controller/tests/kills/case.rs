//! The crash test cases: one for the real controller, and two with an injected bug that the check
//! must detect.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, ClusterOptions, UnexpectedExit};
use crate::evidence::{LossReport, applied_indexes};
use crate::variant::Variant;
use crate::writers::Writers;

/// Kill rounds and acknowledged writes in the main case.
const SHORT_RUN: (u64, u64) = (8, 6_000);
/// Kill rounds and acknowledged writes under `make qualify`.
const FULL_RUN: (u64, u64) = (30, 50_000);
/// Controllers replaced in sequence during the first half of the rounds. Each must install a
/// snapshot. Whether others must too depends on the machine's speed.
const REPLACEMENTS: u64 = 3;
const WRITERS: usize = 64;
/// Log entries between two snapshots in the main case.
const SNAPSHOT_EVERY: u64 = 50;
/// The writes after which the log has been compacted, even if each entry has one from every writer.
const WRITES_UNTIL_COMPACTED: u64 = 2 * SNAPSHOT_EVERY * WRITERS as u64;
/// How long a killed controller stays down.
const DOWNTIME_MILLIS: std::ops::RangeInclusive<u64> = 50..=900;
/// Extra write latency of one controller's disk.
const SLOW_DISK: Duration = Duration::from_millis(15);
/// Acknowledged writes in each phase of a case with an injected bug. It exceeds the writes that can
/// be in flight when a phase starts.
const FAULT_WRITES: u64 = 2 * WRITERS as u64;
/// Attempts that may end with a controller's exit.
const ABORTED_ATTEMPTS: u64 = 12;

/// A crash test case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    NoLoss,
    DivergedLog,
    EarlyFlush,
}

impl Case {
    pub const ALL: [Self; 3] = [Self::NoLoss, Self::DivergedLog, Self::EarlyFlush];

    /// Returns the test name.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoLoss => "kills_lose_no_acknowledged_write",
            Self::DivergedLog => "loss_by_a_diverged_log_is_detected",
            Self::EarlyFlush => "loss_by_early_flush_is_detected",
        }
    }

    /// Runs the case and returns a summary.
    pub fn run(self) -> anyhow::Result<String> {
        let seed = env_number("KILLS_SEED").unwrap_or_else(rand::random);
        eprintln!("{}: KILLS_SEED={seed}", self.name());
        let rng = StdRng::seed_from_u64(seed);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        // Run on this thread, which outlives every controller that it starts.
        runtime.block_on(async {
            match self {
                Self::NoLoss => many_kills(rng).await,
                Self::DivergedLog => detect_fault(Variant::DivergedLog).await,
                Self::EarlyFlush => detect_fault(Variant::EarlyFlush).await,
            }
        })
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the variant in `KILLS_VARIANT`, or the real controller. With a bug, the main case must
/// fail.
fn variant() -> anyhow::Result<Variant> {
    match std::env::var("KILLS_VARIANT") {
        Ok(name) => Variant::from_name(&name)
            .with_context(|| format!("KILLS_VARIANT: unknown variant `{name}`")),
        Err(_) => Ok(Variant::Correct),
    }
}

/// The controllers that a round kills.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Leader,
    Random,
    All,
}

fn victim(rng: &mut StdRng) -> Victim {
    match rng.random_range(0..100) {
        0..50 => Victim::Leader,
        50..85 => Victim::Random,
        _ => Victim::All,
    }
}

/// Returns whether a controller is replaced after this round.
fn should_replace(round: u64, rounds: u64) -> bool {
    let due_by = |round: u64| (round * REPLACEMENTS / rounds.div_ceil(2)).min(REPLACEMENTS);
    due_by(round + 1) > due_by(round)
}

async fn many_kills(mut rng: StdRng) -> anyhow::Result<String> {
    let is_full = std::env::var_os("MAILLE_TEST_FULL").is_some();
    let (rounds, writes) = if is_full { FULL_RUN } else { SHORT_RUN };
    let rounds = env_number("KILLS_ROUNDS").unwrap_or(rounds);
    let writes = env_number("KILLS_WRITES").unwrap_or(writes);
    let plan = ClusterOptions {
        variant: variant()?,
        delay: SLOW_DISK,
        snapshot_every: SNAPSHOT_EVERY,
        keep_log: 10,
    };
    let mut cluster = Cluster::bootstrap(plan).await?;
    let mut writers = start_writers(&cluster);
    let (mut kills, mut replacements, started) = (0, 0, Instant::now());
    for round in 0..rounds {
        writers
            .wait_for(writes * (round + 1) / (rounds + 1))
            .await?;
        random_sleep(&mut rng, 0..=300).await;
        eprintln!(
            "{:?}: round {round}, {} acknowledged",
            started.elapsed(),
            writers.total()
        );
        kills += kill_and_restart(&mut cluster, &mut rng).await?;
        if should_replace(round, rounds) {
            writers.wait_for(WRITES_UNTIL_COMPACTED).await?;
            let replaced = rng.random_range(0..cluster.controllers.len());
            cluster.leader().await?;
            cluster.replace(replaced).await?;
            kills += 1;
            replacements += 1;
        }
    }
    writers.wait_for(writes).await?;
    let counts = writers.stop().await?;
    eprintln!(
        "{:?}: {} acknowledged, verifying them",
        started.elapsed(),
        counts.total()
    );
    let evidence = LossReport::collect(&mut cluster, &counts).await?;
    let snapshots = cluster.snapshots_installed()?;
    let summary = format!(
        "{rounds} rounds, {kills} kills, {} acknowledged, {evidence}, {snapshots} snapshots installed",
        counts.total()
    );
    ensure!(evidence.is_clean(), "{summary}");
    ensure!(
        snapshots >= replacements,
        "fewer snapshots than replacements: {summary}"
    );
    Ok(summary)
}

fn start_writers(cluster: &Cluster) -> Writers {
    let clients: Vec<_> = cluster
        .controllers
        .iter()
        .map(|node| node.client.clone())
        .collect();
    Writers::start(WRITERS, &clients)
}

async fn random_sleep(rng: &mut StdRng, millis: std::ops::RangeInclusive<u64>) {
    tokio::time::sleep(Duration::from_millis(rng.random_range(millis))).await;
}

/// Runs one round and returns the number of processes killed.
async fn kill_and_restart(cluster: &mut Cluster, rng: &mut StdRng) -> anyhow::Result<usize> {
    let count = cluster.controllers.len();
    let victims = match victim(rng) {
        Victim::Leader => vec![cluster.leader().await?],
        Victim::Random => vec![rng.random_range(0..count)],
        Victim::All => (0..count).collect(),
    };
    match victims.as_slice() {
        [node] => cluster.kill(*node).await?,
        _ => cluster.kill_all().await?,
    }
    random_sleep(rng, DOWNTIME_MILLIS).await;
    for node in &victims {
        cluster.start(*node)?;
    }
    Ok(victims.len())
}

/// Checks that an injected bug is detected.
async fn detect_fault(variant: Variant) -> anyhow::Result<String> {
    let mut aborted = 0;
    let evidence = loop {
        match run_with_fault(variant).await {
            // The bug can let a new leader overwrite an entry that one node has committed. openraft
            // then fails an assertion on that node, before the writes can be checked.
            Err(error) if error.is::<UnexpectedExit>() && aborted < ABORTED_ATTEMPTS => {
                aborted += 1;
            }
            evidence => break evidence?,
        }
    };
    ensure!(evidence.lost() > 0, "the check found no loss: {evidence}");
    Ok(format!("{evidence}; {aborted} aborted attempts"))
}

/// Kills controllers while acknowledged writes are not on their disks.
///
/// The bugs' own windows last milliseconds, which a busy machine needs for the acknowledgement
/// alone. So the disks stall until the kill.
async fn run_with_fault(variant: Variant) -> anyhow::Result<LossReport> {
    let plan = ClusterOptions {
        variant,
        delay: Duration::ZERO,
        snapshot_every: 10_000,
        keep_log: 5_000,
    };
    let mut cluster = Cluster::bootstrap(plan).await?;
    let mut writers = start_writers(&cluster);
    writers.wait_for(FAULT_WRITES).await?;
    let victims = match variant {
        Variant::DivergedLog => vec![(cluster.leader().await? + 1) % cluster.controllers.len()],
        Variant::Correct | Variant::EarlyFlush => (0..cluster.controllers.len()).collect(),
    };
    for index in &victims {
        cluster.stall(*index).begin()?;
    }
    writers.wait_for(writers.total() + 2 * FAULT_WRITES).await?;
    match victims.as_slice() {
        [follower] => cluster.kill(*follower).await?,
        _ => cluster.kill_all().await?,
    }
    for index in victims {
        cluster.stall(index).end()?;
        cluster.start(index)?;
    }
    // A leader that lost entries must overwrite them all, or its followers stay ahead of it.
    let before = applied_indexes(&mut cluster).await?.into_iter().max();
    while applied_indexes(&mut cluster).await?.into_iter().min() <= before {
        writers.wait_for(writers.total() + FAULT_WRITES).await?;
    }
    let counts = writers.stop().await?;
    LossReport::collect(&mut cluster, &counts).await
}
