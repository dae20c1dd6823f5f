//! What becomes of the record of certificates that have ended.
#![allow(clippy::unwrap_used)]

use prost::Message;

use super::cluster::{Cluster, NAMES, outgrown, until};
use crate::model::command::{Issue, IssueCertificate};
use crate::model::{Command, IssuanceRecord};
use crate::raft::issuance_archive::RECORD_BYTES;
use crate::raft::{Raft, system_clock};
use crate::store::table::Table;

/// A certificate that ended so many seconds ago.
fn ended(seconds: i64) -> Command {
    let record = IssuanceRecord {
        spiffe_id: "spiffe://mesh.local/ns/default/sa/web".to_owned(),
        serial: "01".to_owned(),
        not_after: (system_clock() / 1000).cast_signed() - seconds,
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

/// The numbers of the records that a controller keeps.
fn kept(raft: &Raft) -> Vec<u64> {
    let core = raft.core().unwrap();
    let rows = core.stores.tables.scan(Table::Issuance, &[], 100).unwrap();
    let number = |key: &[u8]| u64::from_be_bytes(key.try_into().unwrap());
    rows.iter().map(|(key, _)| number(key)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_keeps_what_was_issued_and_forgets_it_late() {
    let (mut cluster, away) = Cluster::of_three_without_one().await;
    let raft = cluster.raft(&cluster.leader().await);
    // The first of them ended longer ago than records are kept.
    for seconds in [7_200, 60, 60, 60] {
        let issued = raft.propose(raft.internal(ended(seconds))).await;
        issued.unwrap().accepted().unwrap();
    }
    outgrown(&raft).await;
    // It gets a snapshot, and these records are not in it.
    cluster.start(away).await;
    for name in NAMES {
        let raft = cluster.raft(name);
        until("its records to be complete", || {
            (raft.core().is_some() && kept(&raft) == [2, 3, 4]).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_more_is_issued_than_the_disk_has_room_for_the_oldest_go_before_their_time() {
    let mut cluster = Cluster::new(&["c1"]);
    cluster.change = Box::new(|settings| settings.issuance_room = Some(2 * RECORD_BYTES));
    cluster.start("c1").await;
    cluster.settled().await;
    let raft = cluster.raft("c1");
    for _ in 0..5 {
        let issued = raft.propose(raft.internal(ended(60))).await;
        issued.unwrap().accepted().unwrap();
    }
    until("the oldest records to go", || {
        (kept(&raft) == [4, 5]).then_some(())
    })
    .await;
}
