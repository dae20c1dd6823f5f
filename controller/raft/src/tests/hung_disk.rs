//! Tests with a follower whose disk hangs, but which still answers heartbeats.
#![allow(clippy::unwrap_used)]

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::OpenLog;
use crate::testing::{NAMES, TestCluster, wait_until, write_service};
use controller_store::StoreError;
use controller_store::log::{Completion, Entry, LogEngine, LogState, Position, Vote};

/// A log whose appends never complete once `hung` names its controller.
#[derive(Debug)]
struct HangingLog {
    log: Arc<dyn LogEngine>,
    name: String,
    hung: Arc<OnceLock<&'static str>>,
}

impl LogEngine for HangingLog {
    fn state(&self) -> LogState {
        self.log.state()
    }

    fn read(&self, range: Range<u64>, limit_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        self.log.read(range, limit_bytes)
    }

    fn append(&self, entries: Vec<Entry>, done: Completion) -> Result<(), StoreError> {
        if self.hung.get().is_some_and(|name| *name == self.name) {
            // Dropping it would report an error.
            std::mem::forget(done);
            return self.log.append(entries, Box::new(drop));
        }
        self.log.append(entries, done)
    }

    fn save_vote(&self, vote: Vote, done: Completion) {
        self.log.save_vote(vote, done);
    }

    fn truncate(&self, from: u64, done: Completion) {
        self.log.truncate(from, done);
    }

    fn purge(&self, position: Position, done: Completion) {
        self.log.purge(position, done);
    }

    fn disk_bytes(&self) -> u64 {
        self.log.disk_bytes()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_hung_disk_counts_as_unreachable() {
    let hung = Arc::new(OnceLock::new());
    let shared = hung.clone();
    let cluster = TestCluster::three_nodes(move |settings| {
        let (name, hung) = (settings.name.clone(), shared.clone());
        settings.open_log = OpenLog(Arc::new(move |options| {
            Ok(Arc::new(HangingLog {
                log: (OpenLog::segments().0)(options)?,
                name: name.clone(),
                hung: hung.clone(),
            }))
        }));
    })
    .await;
    let leader = cluster.leader().await;
    let mut followers = NAMES.into_iter().filter(|name| *name != leader);
    let (broken, healthy) = (followers.next().unwrap(), followers.next().unwrap());
    hung.set(broken).unwrap();
    let raft = cluster.raft(&leader);
    write_service(&raft, "first").await;
    wait_until("the leader to notice", || {
        let mut members = raft.members().into_iter();
        members.find(|status| status.member.name == broken && !status.is_reachable)
    })
    .await;
    raft.remove_member(healthy).await.unwrap_err();
    let error = raft.transfer_leadership(Some(broken)).await.unwrap_err();
    assert!(error.to_string().contains("is unreachable"), "{error}");
    write_service(&raft, "second").await;
}
