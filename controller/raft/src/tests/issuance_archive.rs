//! Tests for the retention of issuance records.
#![allow(clippy::unwrap_used)]

use prost::Message;

use crate::Raft;
use crate::testing::{NAMES, TestCluster, wait_until, write_until_compacted};
use controller_model::command::{Issue, IssueCertificate};
use controller_model::{Command, IssuanceRecord};
use controller_store::table::{Table, TableUsage};

/// Builds a command that issues a certificate that expired `seconds` ago.
pub(super) fn expired_certificate(seconds: i64) -> Command {
    let record = IssuanceRecord {
        spiffe_id: "spiffe://mesh.local/ns/default/sa/web".to_owned(),
        serial: "01".to_owned(),
        not_after: (controller_core::util::clock::system_millis() / 1000).cast_signed() - seconds,
        ..IssuanceRecord::default()
    };
    let certificate = IssueCertificate {
        record: record.encode_to_vec().into(),
        ..IssueCertificate::default()
    };
    Command::Issue(Issue {
        certificates: vec![certificate],
    })
}

/// Returns the record numbers in a controller's archive.
pub(super) fn archived_numbers(raft: &Raft) -> Vec<u64> {
    let core = raft.core().unwrap();
    let rows = core.stores.tables.scan(Table::Issuance, &[], 100).unwrap();
    let number = |key: &[u8]| u64::from_be_bytes(key.try_into().unwrap());
    rows.iter().map(|(key, _)| number(key)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_archives_records_until_retention_ends() {
    let (mut cluster, offline) = TestCluster::three_nodes_one_stopped().await;
    let raft = cluster.raft(&cluster.leader().await);
    // The first certificate is already past retention.
    for seconds in [7_200, 60, 60, 60] {
        let issued = raft
            .propose(raft.internal_proposal(expired_certificate(seconds)))
            .await;
        issued.unwrap().into_result().unwrap();
    }
    write_until_compacted(&raft).await;
    // The controller installs a snapshot, which does not contain these records.
    cluster.start(offline).await;
    for name in NAMES {
        let raft = cluster.raft(name);
        wait_until("the archive to be backfilled", || {
            (raft.core().is_some() && archived_numbers(&raft) == [2, 3, 4]).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_records_are_pruned_early_when_disk_space_runs_out() {
    let mut cluster = TestCluster::new(&["c1"]);
    // This fits two of the test's records.
    const LIMIT: u64 = TableUsage {
        rows: 2,
        bytes: 300,
    }
    .disk_bytes();
    cluster.configure = Box::new(|settings| settings.issuance_max_bytes = Some(LIMIT));
    cluster.start("c1").await;
    cluster.wait_ready().await;
    let raft = cluster.raft("c1");
    for _ in 0..5 {
        let issued = raft
            .propose(raft.internal_proposal(expired_certificate(60)))
            .await;
        issued.unwrap().into_result().unwrap();
    }
    wait_until("the oldest records to be pruned", || {
        (archived_numbers(&raft) == [4, 5]).then_some(())
    })
    .await;
    assert!(raft.archive_usage().bytes <= LIMIT);
    assert_eq!(raft.archive_usage().pruned_early, 3);

    // Revocation needs the records of unexpired certificates, so they stay beyond the limit.
    for _ in 0..3 {
        let issued = raft
            .propose(raft.internal_proposal(expired_certificate(-3_600)))
            .await;
        issued.unwrap().into_result().unwrap();
    }
    wait_until("only the expired records to be pruned", || {
        (archived_numbers(&raft) == [6, 7, 8]).then_some(())
    })
    .await;
    let core = raft.core().unwrap();
    assert!(!raft.prune_records(&core, 9).await.unwrap());
}
