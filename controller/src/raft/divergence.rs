//! Whether all controllers have made the same of the log.
//!
//! Each takes a digest of its state from time to time, by the log's own clock and so after the same entry, and who follows holds it against the
//! leader's. Two that differ would serve two meshes for ever, and nobody would see it. It is told and no more: they cannot know which of them is wrong.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use xds_api::maille::v1 as proto;

use super::Raft;
use crate::model::State;

/// Between two digests. One takes about as long as a snapshot takes to encode.
const EVERY_MILLIS: u64 = 10 * 60 * 1000;

/// Whether all take a digest after the entry that moved the agreed time so, in Unix milliseconds.
pub(super) const fn is_due(before: u64, after: u64) -> bool {
    before / EVERY_MILLIS != after / EVERY_MILLIS
}

/// This controller's last digest, and what came of it.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The state whose digest is to be taken.
    due: Mutex<Option<Arc<State>>>,
    digest: Mutex<Option<proto::Digest>>,
    differs: AtomicBool,
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().expect("held for copies only")
}

impl Comparison {
    /// Has a digest taken of a state. One that was not taken yet is left out: a log that is replayed would bring hundreds.
    pub(super) fn put(&self, state: Arc<State>) {
        *locked(&self.due) = Some(state);
    }

    /// Takes the digest that is due, where it holds nothing up.
    pub(super) async fn take_digest(&self) {
        let Some(state) = locked(&self.due).take() else {
            return;
        };
        let taken = tokio::task::spawn_blocking(move || proto::Digest {
            entry: state.log_index(),
            sha256: Bytes::copy_from_slice(&state.digest()),
        });
        if let Ok(digest) = taken.await {
            *locked(&self.digest) = Some(digest);
        }
    }

    /// The last digest; none before the first.
    pub(super) fn digest(&self) -> Option<proto::Digest> {
        locked(&self.digest).clone()
    }

    /// Holds the last digest against the leader's, where both are of the same entry.
    pub(super) fn compare(&self, leader: &proto::HelloResponse) {
        let (Some(own), Some(theirs)) = (self.digest(), &leader.digest) else {
            return;
        };
        if own.entry != theirs.entry {
            return;
        }
        let differs = own != *theirs;
        let is_known = self.differs.swap(differs, Ordering::Relaxed);
        if differs && !is_known {
            tracing::error!(
                entry = own.entry,
                leader = leader.name,
                "this controller's state has diverged from the leader's at the same log index, so \
                 their clients may receive different configuration; see \
                 docs/guides/backup-and-restore.md"
            );
        }
    }
}

impl Raft {
    /// Returns this controller's latest digest.
    pub fn state_digest(&self) -> Option<proto::Digest> {
        self.core()?.comparison.digest()
    }

    /// Whether this controller follows, and has made another state of the log than the leader.
    pub fn differs(&self) -> bool {
        let core = self.core();
        let differs = core.is_some_and(|core| core.comparison.differs.load(Ordering::Relaxed));
        differs && !*self.0.leads.borrow()
    }
}
