//! Tests for skewed and unavailable clocks.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use crate::testing::{
    NAMES, TestCluster, retry_until_ok, service_proposal, wait_until, write_service,
};
use controller_model::Command;

const YEAR: u64 = 365 * 24 * 60 * 60 * 1000;

fn ahead() -> u64 {
    controller_core::util::clock::system_millis() + YEAR
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_fast_clock_uses_the_quorum_time() {
    let cluster = TestCluster::three_nodes(|settings| {
        if settings.name == "c1" {
            settings.clock = ahead;
        }
    })
    .await;
    let raft = cluster.raft("c1");
    let leader = raft.transfer_leadership(Some("c1")).await;
    assert_eq!(leader.unwrap(), "c1");
    let applied = write_service(&raft, "by a clock that is wrong").await;
    let committed = cluster.wait_converged(applied.index).await.time_millis();
    let skew = committed.abs_diff(controller_core::util::clock::system_millis());
    assert!(skew < 60_000, "committed time is off by {skew} ms");
}

fn behind() -> u64 {
    controller_core::util::clock::system_millis() - YEAR
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_advances_under_a_leader_with_a_slow_clock() {
    let cluster = TestCluster::three_nodes(|settings| {
        if settings.name == "c1" {
            settings.clock = behind;
        }
    })
    .await;
    let raft = cluster.raft("c1");
    let leader = retry_until_ok("c1 to lead", async || {
        raft.transfer_leadership(Some("c1")).await
    });
    assert_eq!(leader.await, "c1");
    let applied = write_service(&raft, "by a clock that is wrong").await;
    let before = cluster.wait_converged(applied.index).await.time_millis();
    let later = retry_until_ok("time to go on", async || {
        let ticked = raft.propose(raft.internal_proposal(Command::Tick)).await;
        ticked.map_err(|error| error.to_string())?;
        let now = raft.state().borrow().time_millis();
        if now > before {
            Ok(now)
        } else {
            Err(format!("it is {now} still"))
        }
    });
    let skew = later
        .await
        .abs_diff(controller_core::util::clock::system_millis());
    assert!(skew < 60_000, "committed time is off by {skew} ms");
}

static CLOCK_UNAVAILABLE: AtomicBool = AtomicBool::new(true);

/// A time of 0 counts as not reported.
fn initially_unavailable() -> u64 {
    if CLOCK_UNAVAILABLE.load(Ordering::Relaxed) {
        0
    } else {
        controller_core::util::clock::system_millis()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_rejects_writes_until_a_quorum_reports_the_time() {
    let mut cluster = TestCluster::new(&NAMES);
    cluster.configure = Box::new(|settings| {
        if settings.name != "c1" {
            settings.clock = initially_unavailable;
        }
    });
    for name in NAMES {
        cluster.start(name).await;
    }
    let raft = cluster.raft("c1");
    wait_until("a leader", || raft.leadership().borrow().leader).await;
    let error = raft
        .propose(service_proposal("early"))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("have reported their clocks"), "{error}");
    CLOCK_UNAVAILABLE.store(false, Ordering::Relaxed);
    cluster.wait_ready().await;
    write_service(&raft, "in time").await;
}
