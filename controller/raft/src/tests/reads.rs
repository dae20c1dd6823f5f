//! Tests for read consistency.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use crate::leadership::check_quorum::current_vote;
use crate::testing::{
    NAMES, TEST_TIMEOUT, TestCluster, has_service, service_proposal, wait_until, write_service,
};
use crate::{Consistency, Raft};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_reads_writes_made_through_another() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    for round in 0..20 {
        let name = format!("round-{round}");
        let (writer, reader) = (["c1", "c2", "c3"][round % 3], ["c2", "c3", "c1"][round % 3]);
        write_service(&cluster.raft(writer), &name).await;
        let consistency = match round % 2 {
            0 => Consistency::Default,
            _ => Consistency::Consistent,
        };
        let read = cluster.raft(reader).read(consistency).await.unwrap();
        assert!(
            has_service(&read.state, &name),
            "{reader} did not see {name} by {consistency:?}"
        );
        assert_eq!(read.age, Duration::ZERO);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_quorum_only_stale_reads_succeed_and_report_their_age() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let applied = write_service(&cluster.raft("c1"), "kept").await;
    cluster.wait_converged(applied.index).await;
    for name in ["c1", "c2"] {
        cluster.stop(name, true).await;
    }
    let survivor = cluster.raft("c3");
    wait_until("the survivor to lose contact", || {
        let age = survivor
            .0
            .core
            .borrow()
            .as_ref()
            .map(|core| crate::status::time_since_contact(core))?;
        (age > Duration::from_secs(1)).then_some(())
    })
    .await;
    let stale = survivor.read(Consistency::Stale).await.unwrap();
    assert!(has_service(&stale.state, "kept"));
    assert!(stale.age > Duration::from_secs(1), "{:?}", stale.age);
    assert!(survivor.read(Consistency::Default).await.is_err());
    assert!(survivor.read(Consistency::Consistent).await.is_err());
    assert!(survivor.propose(service_proposal("refused")).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_quorum_returns_an_actionable_error() {
    let mut cluster = TestCluster::three_nodes(|_| ()).await;
    let leader = cluster.leader().await;
    for name in NAMES.into_iter().filter(|name| *name != leader) {
        cluster.stop(name, true).await;
    }
    let raft = cluster.raft(&leader);
    let read = raft.read(Consistency::Consistent).await;
    let message = read.unwrap_err().to_string();
    assert!(
        message.contains("docs/guides/disaster-recovery.md"),
        "{message}"
    );
    // There may be a new leader, which would not see leases renewed here.
    assert!(raft.forward_lease_renewals(Vec::new()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_leader_fails_the_quorum_check() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let before = cluster.leader().await;
    let old = cluster.raft(&before);
    let core = old.0.core.borrow().clone().unwrap();
    let vote = current_vote(&core).await.unwrap();
    assert!(old.confirm_leadership(&core, vote).await.is_ok());
    old.transfer_leadership(None).await.unwrap();
    assert!(old.confirm_leadership(&core, vote).await.is_err());
    assert!(old.read(Consistency::Consistent).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_for_a_term_commits_only_in_that_term() {
    let cluster = TestCluster::three_nodes(|_| ()).await;
    let old = cluster.raft(&cluster.leader().await);
    let term = wait_until("the leader's term", || old.core()?.leader_term()).await;
    let current = old.propose_in_term(term, service_proposal("current")).await;
    assert!(current.unwrap().is_some());

    old.transfer_leadership(None).await.unwrap();
    let new = wait_until("a leader of a later term", || {
        let is_later = |raft: &Raft| raft.core().unwrap().leader_term() > Some(term);
        NAMES
            .map(|name| cluster.raft(name))
            .into_iter()
            .find(is_later)
    })
    .await;
    for raft in [&old, &new] {
        let late = raft.propose_in_term(term, service_proposal("late")).await;
        assert_eq!(late, Ok(None));
    }
    let state = new.read(Consistency::Consistent).await.unwrap().state;
    assert!(has_service(&state, "current") && !has_service(&state, "late"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_is_always_in_contact_with_its_quorum() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    assert_eq!(cluster.raft("c1").staleness(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_times_out_when_the_leaders_raft_is_stalled() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    let raft = cluster.raft("c1");
    let core = raft.core().unwrap();
    let (stalled_tx, stalled_rx) = tokio::sync::oneshot::channel();
    let (resume_tx, resume_rx) = std::sync::mpsc::channel::<()>();
    // Simulates an unresponsive disk.
    let stall = tokio::spawn(async move {
        let stall = core.engine.with_raft_state(move |_| {
            stalled_tx.send(()).unwrap();
            resume_rx.recv().unwrap();
        });
        stall.await.unwrap();
    });
    stalled_rx.await.unwrap();
    let read = tokio::time::timeout(TEST_TIMEOUT, raft.read(Consistency::Consistent)).await;
    resume_tx.send(()).unwrap();
    stall.await.unwrap();
    let error = read
        .expect("the read should have its own timeout")
        .unwrap_err()
        .to_string();
    assert!(error.contains("disk"), "{error}");
}
