//! The three cases: the product as it is, and twice with the flaw that the check must find.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, ClusterOptions};
use crate::evidence::LossReport;
use crate::variant::Variant;
use crate::writers::Writers;

/// Kills in the long case, and acknowledged writes among them.
const SHORT_RUN: (u64, u64) = (8, 6_000);
/// The same under `make test-all`.
const FULL_RUN: (u64, u64) = (30, 50_000);
/// Controllers that are replaced, one after the other, by the middle of the rounds. Each must take a snapshot from another; how many others have to is a
/// matter of the machine's pace.
const REPLACEMENTS: u64 = 3;
const WRITERS: usize = 64;
/// How long a killed controller stays away.
const DOWNTIME_MILLIS: std::ops::RangeInclusive<u64> = 50..=900;
/// One controller's disk holds back so long what the others' have written …
const SLOW_DISK: Duration = Duration::from_millis(15);
/// … and where a flaw is to show.
const SLOWEST_DISK: Duration = Duration::from_millis(100);
/// Kills, or kills of all, in one try to show a flaw …
const FAULT_ROUNDS: u64 = 4;
/// … with so many writes between two of them.
const FAULT_WRITES: u64 = 200;
/// Tries in which a flaw must have been found.
const FAULT_ATTEMPTS: u64 = 3;

/// A case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    NoLoss,
    LeaderRestore,
    EarlyFlush,
}

impl Case {
    pub const ALL: [Self; 3] = [Self::NoLoss, Self::LeaderRestore, Self::EarlyFlush];

    /// A sentence about behaviour.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoLoss => "nothing_acknowledged_is_lost_by_kills",
            Self::LeaderRestore => "a_leader_that_leads_on_after_a_restart_is_found_to_lose_writes",
            Self::EarlyFlush => "a_log_that_answers_before_it_has_written_is_found_to_lose_writes",
        }
    }

    /// Answers the figures.
    pub fn run(self) -> anyhow::Result<String> {
        let seed = env_number("KILLS_SEED").unwrap_or_else(rand::random);
        eprintln!("{}: KILLS_SEED={seed}", self.name());
        let rng = StdRng::seed_from_u64(seed);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        // On this thread, which outlives every controller that it starts.
        runtime.block_on(async {
            match self {
                Self::NoLoss => many_kills(rng).await,
                Self::LeaderRestore => detect_fault(Variant::LeaderRestore).await,
                Self::EarlyFlush => detect_fault(Variant::EarlyFlush).await,
            }
        })
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The product, unless a flaw is asked for: then the long case must fail.
fn variant() -> anyhow::Result<Variant> {
    match std::env::var("KILLS_VARIANT") {
        Ok(name) => Variant::from_name(&name)
            .with_context(|| format!("KILLS_VARIANT: there is no `{name}`")),
        Err(_) => Ok(Variant::Correct),
    }
}

/// Whom a round kills.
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

/// Whether a controller is replaced after this round.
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
        snapshot_every: 200,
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
        "{:?}: {} acknowledged, looking for them",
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
        "too few snapshots to show anything: {summary}"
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

/// One round; answers how many processes it killed.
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

/// Kills where the flaw shows, and looks whether the check finds it; a few times, for it is a matter of milliseconds.
async fn detect_fault(variant: Variant) -> anyhow::Result<String> {
    let mut summary = Vec::new();
    for _ in 0..FAULT_ATTEMPTS {
        let evidence = run_with_fault(variant).await?;
        summary.push(format!("{FAULT_ROUNDS} rounds: {evidence}"));
        if evidence.lost() > 0 {
            return Ok(summary.join("; then "));
        }
    }
    bail!("the check found no loss: {}", summary.join("; then "))
}

async fn run_with_fault(variant: Variant) -> anyhow::Result<LossReport> {
    let plan = ClusterOptions {
        variant,
        delay: SLOWEST_DISK,
        snapshot_every: 10_000,
        keep_log: 5_000,
    };
    let mut cluster = Cluster::bootstrap(plan).await?;
    let mut writers = start_writers(&cluster);
    for _ in 0..FAULT_ROUNDS {
        if variant == Variant::LeaderRestore {
            // Its disk is slow: the others have synced what it has not written yet.
            cluster.transfer_leadership(0).await?;
        }
        writers.wait_for(writers.total() + FAULT_WRITES).await?;
        if variant == Variant::LeaderRestore {
            cluster.kill(0).await?;
            cluster.start(0)?;
        } else {
            cluster.kill_all().await?;
            for index in 0..cluster.controllers.len() {
                cluster.start(index)?;
            }
        }
    }
    writers.wait_for(writers.total() + FAULT_WRITES).await?;
    let counts = writers.stop().await?;
    LossReport::collect(&mut cluster, &counts).await
}
