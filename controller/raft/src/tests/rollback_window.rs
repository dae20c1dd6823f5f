//! Tests that pending changes keep an upgrade from being finalized by itself.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use xds_api::node::LEVEL;

use crate::Raft;
use crate::recovery::restore::{restore, write_single_member_snapshot};
use crate::testing::{TestCluster, single_proposal, wait_until, write_service};
use crate::types::Peer;
use controller_core::consensus::Consensus;
use controller_core::util::clock::system_millis;
use controller_model::command::{DeleteObject, WriteObjects};
use controller_model::testing::{TestLog, puts, service};
use controller_model::{ApplyResult, Command, Kind, Name, ObjectKey};
use controller_store::file_system::Disk;
use controller_store::log::Position;
use controller_store::snapshot::SnapshotStore;

const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// Starts one controller with a mesh of the previous feature level. While the Service `legacy`
/// exists, finalizing would change traffic.
async fn upgraded_cluster(clock: fn() -> u64) -> TestCluster {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.configure = Box::new(move |settings| {
        settings.clock = clock;
        settings.count_pending_changes =
            |mesh| usize::from(mesh.service(&Name::new("default", "legacy")).is_some());
    });
    let log = TestLog::at_level(LEVEL - 1);
    let node = &cluster.nodes["c1"];
    let snapshots = SnapshotStore::open(&cluster.path().join("old"), Arc::new(Disk)).unwrap();
    let position = Position {
        term: 1,
        leader: 1,
        index: log.index,
    };
    let peer = Peer {
        directory: "old".to_owned(),
        address: node.address.clone(),
    };
    write_single_member_snapshot(&snapshots, "old", &log.state, position, (1, peer)).unwrap();
    let file = snapshots.current().unwrap();
    restore(
        &node.directory,
        file.path(),
        &cluster.id,
        &node.address,
        |_| Ok(()),
    )
    .unwrap();
    cluster.start("c1").await;
    cluster.wait_ready().await;
    cluster
}

async fn propose(raft: &Raft, command: Command) -> ApplyResult {
    raft.propose(single_proposal("", command)).await.unwrap()
}

async fn delete_legacy(raft: &Raft) {
    let delete = DeleteObject {
        key: ObjectKey::new(Kind::Service, Name::new("default", "legacy")),
        expected: None,
    };
    let write = WriteObjects {
        puts: Vec::new(),
        deletes: vec![delete],
    };
    let applied = propose(raft, Command::WriteObjects(write)).await;
    assert_eq!(applied.rejection, None);
}

fn is_finalized(raft: &Raft) -> bool {
    raft.state().borrow().is_finalized()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_finalizes_only_without_pending_changes() {
    let cluster = upgraded_cluster(system_millis).await;
    let raft = cluster.raft("c1");
    let policy = "{apiVersion: maille.dev/v1alpha1, kind: RateLimitPolicy, \
        metadata: {name: web, labels: {maille-test-this-level: a}}, \
        spec: {targetRef: {name: web}, total: {requests: 5}}}";
    let newer = puts(&(service("web") + policy));

    write_service(&raft, "legacy").await;
    let rejection = propose(&raft, newer.clone()).await.rejection.unwrap();
    assert!(rejection.message.contains("has findings"), "{rejection:?}");
    assert!(!is_finalized(&raft));

    delete_legacy(&raft).await;
    assert_eq!(propose(&raft, newer).await.rejection, None);
    assert!(is_finalized(&raft));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_accept_the_pending_changes() {
    let cluster = upgraded_cluster(system_millis).await;
    let raft = cluster.raft("c1");
    write_service(&raft, "legacy").await;
    raft.finalize_upgrade("ada").await.unwrap();
    assert!(is_finalized(&raft));
}

/// How many days the clock of the next test is ahead.
static DAYS: AtomicU64 = AtomicU64::new(0);

/// Restarts the controller eight days later. A running leader would distrust such a step.
async fn restart_later(cluster: &mut TestCluster) -> Raft {
    cluster.stop("c1", false).await;
    DAYS.fetch_add(8, Relaxed);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    let raft = cluster.raft("c1");
    propose(&raft, Command::Tick).await;
    raft
}

async fn wait_for_deadline(raft: &Raft) -> i64 {
    let deadline = || raft.rollback_deadline(&raft.state().borrow());
    wait_until("the window to start", deadline).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_seven_days_start_again_after_the_last_pending_change() {
    let mut cluster = upgraded_cluster(|| system_millis() + DAYS.load(Relaxed) * DAY_MILLIS).await;
    let first = wait_for_deadline(&cluster.raft("c1")).await;

    write_service(&cluster.raft("c1"), "legacy").await;
    let raft = restart_later(&mut cluster).await;
    wait_until("the window to be reset", || {
        let is_reset = raft.0.upgraded_at.borrow().is_none();
        (is_reset && raft.pending_changes() == Some(1)).then_some(())
    })
    .await;
    assert!(!is_finalized(&raft));

    delete_legacy(&raft).await;
    let second = wait_for_deadline(&raft).await;
    assert!((second - first).cast_unsigned() * 1000 >= 8 * DAY_MILLIS);
    assert!(!is_finalized(&raft));

    drop(raft);
    let raft = restart_later(&mut cluster).await;
    wait_until("finalization", || is_finalized(&raft).then_some(())).await;
}
