//! Reads and writes are linearizable under network partitions, crashes and pauses.
//!
//! Three controllers run in a network namespace each. Clients reach them by their admin sockets,
//! which no partition affects, so they also query controllers on the minority side. Porcupine
//! checks the recorded history. `PARTITIONS_SEED` repeats the choice of faults and operations.

mod clients;
mod faults;
mod history;
mod network;

use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::tier;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use xds_api::maille::v1::Consistency;

use clients::Clients;
use faults::{Fault, Testbed};
use history::Verdict;

/// Fewer completed reads or writes a second would make the verdict meaningless.
const MIN_RATE: u64 = 10;
/// In the time that these take, each client of an isolated controller reads dozens of times.
const WRITES_DURING_ISOLATION: u64 = 100;

#[tokio::test(flavor = "multi_thread")]
async fn consistent_reads_and_writes_are_linearizable_under_faults() -> anyhow::Result<()> {
    let Some(mut testbed) = Testbed::start().await? else {
        return Ok(());
    };
    let mut random = StdRng::seed_from_u64(tier::seed("PARTITIONS_SEED"));
    let duration = Duration::from_secs(tier::short_or_full(60, 600));
    let clients = Clients::start(testbed.sockets(), Consistency::Consistent, random.random());
    let (started, mut faults) = (Instant::now(), 0);
    while started.elapsed() < duration {
        for fault in Fault::shuffled(&mut random) {
            testbed.inject(fault, &mut random).await?;
            faults += 1;
        }
    }
    testbed.converged().await?;
    let history = clients.stop().await;

    let (reads, writes) = history.completed();
    eprintln!("{faults} faults, {reads} reads, {writes} writes");
    let min_operations = MIN_RATE * duration.as_secs();
    ensure!(
        reads >= min_operations && writes >= min_operations,
        "too few operations"
    );
    match history.check("partitions").await? {
        Verdict::Linearizable => Ok(()),
        Verdict::Violation(details) => anyhow::bail!(details),
    }
}

/// Shows that the test can fail: an isolated controller serves stale reads if it is asked to.
#[tokio::test(flavor = "multi_thread")]
async fn the_checker_rejects_a_history_with_stale_reads() -> anyhow::Result<()> {
    let Some(mut testbed) = Testbed::start().await? else {
        return Ok(());
    };
    testbed.isolate_follower().await?;
    let seed = tier::seed("PARTITIONS_SEED");
    let clients = Clients::start(testbed.sockets(), Consistency::Stale, seed);
    clients.wait_for_writes(WRITES_DURING_ISOLATION).await?;
    let verdict = clients.stop().await.check("stale-reads").await?;
    ensure!(matches!(verdict, Verdict::Violation(_)), "{verdict:?}");
    Ok(())
}
