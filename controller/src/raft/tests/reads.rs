//! How new an answer is.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::cluster::{Cluster, NAMES, PATIENCE, has, until, written};
use crate::raft::Consistency;
use crate::raft::check_quorum::own_vote;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_reads_what_was_written_through_another() {
    let cluster = Cluster::of_three(|_| ()).await;
    for round in 0..20 {
        let name = format!("round-{round}");
        let (writer, reader) = (["c1", "c2", "c3"][round % 3], ["c2", "c3", "c1"][round % 3]);
        written(&cluster.raft(writer), &name).await;
        let consistency = match round % 2 {
            0 => Consistency::Default,
            _ => Consistency::Consistent,
        };
        let read = cluster.raft(reader).read(consistency).await.unwrap();
        assert!(
            has(&read.state, &name),
            "{reader} did not see {name} by {consistency:?}"
        );
        assert_eq!(read.age, Duration::ZERO);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_only_a_stale_read_is_answered_and_says_how_old_it_is() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let applied = written(&cluster.raft("c1"), "kept").await;
    cluster.equal_states(applied.index).await;
    for name in ["c1", "c2"] {
        cluster.stop(name, true).await;
    }
    let left = cluster.raft("c3");
    until("the last one to miss the others", || {
        let age = left
            .0
            .core
            .borrow()
            .as_ref()
            .map(|core| crate::raft::status::silence(core))?;
        (age > Duration::from_secs(1)).then_some(())
    })
    .await;
    let stale = left.read(Consistency::Stale).await.unwrap();
    assert!(has(&stale.state, "kept"));
    assert!(stale.age > Duration::from_secs(1), "{:?}", stale.age);
    assert!(left.read(Consistency::Default).await.is_err());
    assert!(left.read(Consistency::Consistent).await.is_err());
    assert!(
        left.propose(super::cluster::write("refused"))
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_left_alone_says_what_to_do() {
    let mut cluster = Cluster::of_three(|_| ()).await;
    let leader = cluster.leader().await;
    for name in NAMES.into_iter().filter(|name| *name != leader) {
        cluster.stop(name, true).await;
    }
    let raft = cluster.raft(&leader);
    let read = raft.read(Consistency::Consistent).await;
    let told = read.unwrap_err().to_string();
    assert!(told.contains("docs/guides/backup-and-restore.md"), "{told}");
    // Another may lead by now, and hears of no lease that is renewed here.
    assert!(raft.pass_leases_on(Vec::new()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_led_before_is_not_confirmed_any_more() {
    let cluster = Cluster::of_three(|_| ()).await;
    let before = cluster.leader().await;
    let old = cluster.raft(&before);
    let core = old.0.core.borrow().clone().unwrap();
    let vote = own_vote(&core).await.unwrap();
    assert!(old.confirm(&core, vote).await.is_ok());
    old.transfer_leadership(None).await.unwrap();
    assert!(old.confirm(&core, vote).await.is_err());
    assert!(old.read(Consistency::Consistent).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_alone_hears_a_majority() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.settled().await;
    assert_eq!(cluster.raft("c1").silence(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_ends_though_the_leaders_raft_stands_still() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    let core = raft.core().unwrap();
    let (stands, still) = tokio::sync::oneshot::channel();
    let (go_on, told) = std::sync::mpsc::channel::<()>();
    // As behind a disk that does not answer.
    let standing = tokio::spawn(async move {
        let standing = core.engine.with_raft_state(move |_| {
            stands.send(()).unwrap();
            told.recv().unwrap();
        });
        standing.await.unwrap();
    });
    still.await.unwrap();
    let read = tokio::time::timeout(PATIENCE, raft.read(Consistency::Consistent)).await;
    go_on.send(()).unwrap();
    standing.await.unwrap();
    let refusal = read.expect("it has a limit").unwrap_err().to_string();
    assert!(refusal.contains("disk"), "{refusal}");
}
