//! Tests for crashes, restarts and disk problems.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use crate::propose::{LeaderError, MAX_IN_FLIGHT};
use crate::testing::{
    NAMES, TEST_TIMEOUT, TestCluster, has_service, other_than, rebind, retry_until_ok,
    service_proposal, wait_until, write_service,
};
use controller_core::consensus::ConsensusError;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_leader_crashes_lose_no_acknowledged_write() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let mut acknowledged = Vec::new();
    let mut last = 0;
    for round in 0..4 {
        let leader = cluster.leader().await;
        let other = other_than(&leader);
        for write in 0..10 {
            let name = format!("r{round}-w{write}");
            last = write_service(&cluster.raft(other), &name).await.index;
            acknowledged.push(name);
        }
        cluster.stop(&leader, true).await;
        let started = Instant::now();
        let name = format!("r{round}-after");
        last = last.max(write_service(&cluster.raft(other), &name).await.index);
        eprintln!(
            "round {round}: a write {:?} after the leader was killed",
            started.elapsed()
        );
        acknowledged.push(name);
        cluster.start(&leader).await;
    }
    let state = cluster.wait_converged(last).await;
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|name| !has_service(&state, name))
        .collect();
    assert!(lost.is_empty(), "lost {lost:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_leader_connections_trigger_failover_without_election_timeout() {
    let mut cluster = TestCluster::three_nodes(|settings| {
        // The leader must not change before it crashes.
        settings.timing.election_min = Duration::from_secs(1);
        settings.timing.election_max = Duration::from_millis(1_200);
    })
    .await;
    let enable_timers = |cluster: &TestCluster, enable: bool| {
        for (_, raft) in cluster.running() {
            raft.core().unwrap().engine.runtime_config().elect(enable);
        }
    };
    let leader = cluster.leader().await;
    let other = cluster.raft(other_than(&leader));
    // Each follower that receives a write has an open replication stream.
    let index = write_service(&other, "before").await.index;
    cluster.wait_converged(index).await;
    enable_timers(&cluster, false);
    let term = other.status().term;
    cluster.crash(&leader);
    wait_until("an election", || (other.status().term > term).then_some(())).await;
    // Two delayed candidates can depose each other, and only the timers resolve that.
    enable_timers(&cluster, true);
    write_service(&other, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_quorum_does_not_queue_writes_indefinitely() {
    let mut cluster = TestCluster::three_nodes(|settings| {
        // The leader lease must outlast the first writes.
        settings.timing.election_min = Duration::from_secs(2);
        settings.timing.election_max = Duration::from_secs(3);
    })
    .await;
    let leader = cluster.leader().await;
    for name in NAMES.into_iter().filter(|name| *name != leader) {
        cluster.crash(name);
    }
    let raft = cluster.raft(&leader);
    let try_write = async |name: String| {
        let deadline = tokio::time::Instant::now() + Duration::from_millis(200);
        raft.propose_as_leader(service_proposal(&name), deadline)
            .await
    };
    // The first write may still have reached the followers.
    for number in 0..=MAX_IN_FLIGHT {
        drop(try_write(format!("on its way {number}")).await);
    }
    let started = Instant::now();
    while !matches!(try_write("later".into()).await, Err(LeaderError::NotLeader)) {
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "the write is still queued"
        );
    }
}

fn broken_clock() -> u64 {
    panic!("intentional panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_task_panic_is_reported_to_the_supervisor() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.configure = Box::new(|settings| settings.clock = broken_clock);
    cluster.start("c1").await;
    let exit = tokio::time::timeout(TEST_TIMEOUT, cluster.supervisor.critical_task_exited()).await;
    assert_eq!(
        exit.expect("the supervisor was not notified").task,
        "proposals"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_also_track_every_members_match_index() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.leader().await;
    let last = write_service(&cluster.raft(&leader), "kept").await.index;
    let follower = cluster.raft(other_than(&leader));
    wait_until("a follower to learn all match indexes", || {
        let indexes = follower.0.match_indexes.to_proto();
        let is_known = indexes.len() == 3 && indexes.iter().all(|entry| entry.index >= last);
        is_known.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_resumes_after_a_full_stop() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let last = write_service(&cluster.raft("c1"), "before").await.index;
    let before = cluster.wait_converged(last).await;
    for name in NAMES {
        cluster.stop(name, true).await;
    }
    for name in NAMES {
        cluster.start(name).await;
    }
    let raft = cluster.raft("c2");
    tokio::time::timeout(TEST_TIMEOUT, raft.ready())
        .await
        .expect("not ready in time");
    let last = write_service(&raft, "after").await.index;
    let after = cluster.wait_converged(last).await;
    assert!(has_service(&after, "before") && has_service(&after, "after"));
    assert_eq!(after.mesh().incarnation(), before.mesh().incarnation());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarting_member_does_not_deny_its_membership() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let stopped = cluster.raft("c1");
    for name in NAMES {
        cluster.stop(name, true).await;
    }
    let message = stopped.ensure_joined().unwrap_err().to_string();
    assert!(message.ends_with("is stopping"), "{message}");

    // A peer that does not answer delays the start, as a long log does.
    let _silent = rebind(&cluster.nodes["c3"].address).await;
    cluster.start("c2").await;
    let message = cluster.raft("c2").ensure_joined().unwrap_err().to_string();
    assert!(message.ends_with("loading its stored state"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_cluster_is_rejected() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    for name in NAMES {
        cluster.stop(name, true).await;
    }
    cluster.id = "00000000-0000-4000-8000-000000000000".to_owned();
    cluster.start("c1").await;
    let raft = cluster.raft("c1");
    let reason = wait_until("a rejection", || {
        let reason = raft.describe_phase();
        reason.contains("another cluster").then_some(reason)
    })
    .await;
    assert!(reason.contains(&cluster.id), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_rejected_before_the_disk_fills_and_resume_afterwards() {
    let reserve = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let mut cluster = TestCluster::new(&["c1"]);
    let is_full = reserve.clone();
    cluster.configure = Box::new(move |settings| {
        let full = is_full.load(std::sync::atomic::Ordering::SeqCst);
        settings.reserve = Some(if full { u64::MAX } else { 1 });
    });
    cluster.start("c1").await;
    cluster.wait_ready().await;
    write_service(&cluster.raft("c1"), "with room").await;
    for full in [true, false] {
        cluster.stop("c1", true).await;
        reserve.store(full, std::sync::atomic::Ordering::SeqCst);
        cluster.start("c1").await;
        let raft = cluster.raft("c1");
        tokio::time::timeout(TEST_TIMEOUT, raft.ready())
            .await
            .expect("not ready in time");
        assert!(has_service(&raft.state().borrow(), "with room"));
        let result = raft
            .propose(crate::testing::service_proposal("another"))
            .await;
        if full {
            assert!(
                matches!(&result, Err(ConsensusError::Unavailable(text)) if text.contains("nearly full")),
                "{result:?}"
            )
        } else {
            assert!(result.is_ok(), "{result:?}")
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_nearly_full_disk_transfers_leadership() {
    let cluster = TestCluster::three_nodes(|settings| {
        if settings.name == "c1" {
            settings.reserve = Some(u64::MAX);
        }
    })
    .await;
    let raft = cluster.raft("c1");
    let leader = retry_until_ok("c1 to lead", async || {
        raft.transfer_leadership(Some("c1")).await
    });
    assert_eq!(leader.await, "c1");
    let done = retry_until_ok("a write", async || {
        raft.propose(service_proposal("elsewhere")).await
    });
    assert_eq!(done.await.rejection, None);
}
