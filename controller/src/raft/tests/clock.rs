//! One controller's clock is wrong, or nobody says what time it is.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use super::cluster::{Cluster, NAMES, granted, until, write, written};
use crate::model::Command;
use crate::raft::system_clock;

const YEAR: u64 = 365 * 24 * 60 * 60 * 1000;

fn ahead() -> u64 {
    system_clock() + YEAR
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_clock_is_far_ahead_writes_by_the_others() {
    let cluster = Cluster::of_three(|settings| {
        if settings.name == "c1" {
            settings.clock = ahead;
        }
    })
    .await;
    let raft = cluster.raft("c1");
    let leader = raft.transfer_leadership(Some("c1")).await;
    assert_eq!(leader.unwrap(), "c1");
    let applied = written(&raft, "by a clock that is wrong").await;
    let agreed = cluster.equal_states(applied.index).await.time_millis();
    let off = agreed.abs_diff(system_clock());
    assert!(off < 60_000, "{off} ms away from what time it is");
}

fn behind() -> u64 {
    system_clock() - YEAR
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_goes_on_while_the_clock_of_who_leads_is_far_behind() {
    let cluster = Cluster::of_three(|settings| {
        if settings.name == "c1" {
            settings.clock = behind;
        }
    })
    .await;
    let raft = cluster.raft("c1");
    let leader = granted("c1 to lead", async || {
        raft.transfer_leadership(Some("c1")).await
    });
    assert_eq!(leader.await, "c1");
    let applied = written(&raft, "by a clock that is wrong").await;
    let before = cluster.equal_states(applied.index).await.time_millis();
    let later = granted("time to go on", async || {
        let ticked = raft.propose(raft.internal(Command::Tick)).await;
        ticked.map_err(|error| error.to_string())?;
        let now = raft.state().borrow().time_millis();
        match now > before {
            true => Ok(now),
            false => Err(format!("it is {now} still")),
        }
    });
    let off = later.await.abs_diff(system_clock());
    assert!(off < 60_000, "{off} ms away from what time it is");
}

static ASKED_IN_VAIN: AtomicBool = AtomicBool::new(true);

/// Who says 0 says nothing.
fn silent_at_first() -> u64 {
    match ASKED_IN_VAIN.load(Ordering::Relaxed) {
        true => 0,
        false => system_clock(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_writes_nothing_before_it_knows_what_time_it_is() {
    let mut cluster = Cluster::new(&NAMES);
    cluster.change = Box::new(|settings| {
        if settings.name != "c1" {
            settings.clock = silent_at_first;
        }
    });
    for name in NAMES {
        cluster.start(name).await;
    }
    let raft = cluster.raft("c1");
    until("a leader", || raft.leadership().borrow().leader).await;
    let refused = raft.propose(write("early")).await.unwrap_err().to_string();
    assert!(refused.contains("have reported their clocks"), "{refused}");
    ASKED_IN_VAIN.store(false, Ordering::Relaxed);
    cluster.settled().await;
    written(&raft, "in time").await;
}
