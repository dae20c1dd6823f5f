//! Tests for a controller that lacks issuance records, above all because its tables are corrupt.
#![allow(clippy::unwrap_used)]

use std::fmt::Debug;
use std::fs::File;

use xds_api::maille::v1::MissingRecords;
use xds_api::snapshot_file::{SnapshotDecoder, SnapshotEncoder};

use super::issuance_archive::{archived_numbers, expired_certificate};
use crate::Raft;
use crate::restore;
use crate::storage::issuance_gaps::ArchiveGaps;
use crate::testing::{
    NAMES, TestCluster, compact_often, has_service, retry_until_ok, wait_until, write_service,
    write_until_compacted,
};
use controller_model::remove_archived_records;

/// Issues certificates that expired these seconds ago, and removes them from the state and the log.
async fn archive(raft: &Raft, ages: &[i64]) {
    for seconds in ages {
        let proposal = raft.internal_proposal(expired_certificate(*seconds));
        raft.propose(proposal).await.unwrap().into_result().unwrap();
    }
    write_until_compacted(raft).await;
}

async fn restart_with_corrupt_tables(cluster: &mut TestCluster, names: &[&str]) {
    for name in names {
        cluster.stop(name, false).await;
        let directory = &cluster.nodes[*name].directory;
        std::fs::write(directory.join("tables/mark"), "corrupt").unwrap();
    }
    for name in names {
        cluster.start(name).await;
    }
    cluster.wait_ready().await;
}

/// Waits until a controller and its backups lack these records.
async fn await_missing(raft: &Raft, expected: Option<MissingRecords>) {
    retry_until_ok("the missing records to be known", async || {
        let in_backup = raft.backup().await.unwrap().last_missing_record;
        expect_equal(in_backup, expected.map(|it| it.last))?;
        expect_equal(raft.missing_records().await, expected)
    })
    .await;
}

fn expect_equal<T: Debug + PartialEq>(found: T, expected: T) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{found:?}"))
    }
}

const fn lost_up_to(last: u64) -> Option<MissingRecords> {
    Some(MissingRecords {
        first: 1,
        last,
        is_lost: true,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_refilled_and_count_as_lost_only_if_no_member_has_them() {
    let mut cluster = TestCluster::three_nodes(compact_often).await;
    // The first record is past retention, which is no loss.
    archive(&cluster.raft(&cluster.leader().await), &[7_200, 60, 60]).await;
    for name in NAMES {
        let raft = cluster.raft(name);
        wait_until("the first record to be pruned, and a snapshot", || {
            (archived_numbers(&raft) == [2, 3] && raft.status().snapshot > 0).then_some(())
        })
        .await;
    }

    restart_with_corrupt_tables(&mut cluster, &["c1"]).await;
    let raft = cluster.raft("c1");
    await_missing(&raft, None).await;
    wait_until("the refill", || {
        (archived_numbers(&raft) == [2, 3]).then_some(())
    })
    .await;
    drop(raft);

    restart_with_corrupt_tables(&mut cluster, &NAMES).await;
    for name in NAMES {
        await_missing(&cluster.raft(name), lost_up_to(3)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_reports_its_loss_until_the_records_are_past_retention() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.configure = Box::new(compact_often);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    archive(&cluster.raft("c1"), &[60, 60]).await;
    write_service(&cluster.raft("c1"), "kept").await;
    await_missing(&cluster.raft("c1"), None).await;

    restart_with_corrupt_tables(&mut cluster, &["c1"]).await;
    await_missing(&cluster.raft("c1"), lost_up_to(2)).await;
    assert!(has_service(&cluster.raft("c1").state().borrow(), "kept"));

    // Just after a start, the loss is not known yet, but the log must not pass for complete.
    let raft = cluster.raft("c1");
    *raft.core().unwrap().archive_gaps.lock() = ArchiveGaps::default();
    assert!(raft.missing_records().await.is_some());
    drop(raft);

    cluster.stop("c1", false).await;
    cluster.start("c1").await;
    cluster.wait_ready().await;
    await_missing(&cluster.raft("c1"), lost_up_to(2)).await;

    archive(&cluster.raft("c1"), &[7_200]).await;
    await_missing(&cluster.raft("c1"), None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gap_in_a_restored_older_backup_is_no_loss() {
    let mut cluster = TestCluster::new(&["c1"]);
    cluster.configure = Box::new(compact_often);
    cluster.start("c1").await;
    cluster.wait_ready().await;
    archive(&cluster.raft("c1"), &[60, 60, 60]).await;
    let mut complete = Vec::new();
    let backup = cluster.raft("c1").backup().await.unwrap();
    backup.write_to(&mut complete).unwrap();
    let complete = SnapshotDecoder::new(&complete[..]).unwrap();
    let file = cluster.path().join("older.snapshot");
    let mut older = SnapshotEncoder::new(File::create(&file).unwrap(), complete.header()).unwrap();
    remove_archived_records(complete, 2, |data| older.write(data)).unwrap();
    older.finish().unwrap();

    let mut restored = TestCluster::new(&["n1"]);
    let node = &restored.nodes["n1"];
    restore(&node.directory, &file, &restored.id, &node.address, |_| {
        Ok(())
    })
    .unwrap();
    restored.start("n1").await;
    restored.wait_ready().await;
    let raft = restored.raft("n1");
    wait_until("the gap to be found", || {
        (raft.core()?.archive_gaps.lock().lost == (2..4)).then_some(())
    })
    .await;
    assert_eq!(archived_numbers(&raft), [1]);
    await_missing(&raft, None).await;
}
