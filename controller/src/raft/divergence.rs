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
const DIGEST_INTERVAL_MILLIS: u64 = 10 * 60 * 1000;

/// Whether all take a digest after the entry that moved the agreed time so, in Unix milliseconds.
pub(super) const fn is_due(before: u64, after: u64) -> bool {
    before / DIGEST_INTERVAL_MILLIS != after / DIGEST_INTERVAL_MILLIS
}

/// This controller's last digest, and what came of it.
#[derive(Debug, Default)]
pub(super) struct DivergenceCheck {
    /// The state whose digest is to be taken.
    pending: Mutex<Option<Arc<State>>>,
    digest: Mutex<Option<proto::Digest>>,
    diverged: AtomicBool,
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().expect("held for copies only")
}

impl DivergenceCheck {
    /// Has a digest taken of a state. One that was not taken yet is left out: a log that is replayed would bring hundreds.
    pub(super) fn schedule(&self, state: Arc<State>) {
        *lock(&self.pending) = Some(state);
    }

    /// Takes the digest that is due, where it holds nothing up.
    pub(super) async fn compute_digest(&self) {
        let Some(state) = lock(&self.pending).take() else {
            return;
        };
        let task = tokio::task::spawn_blocking(move || proto::Digest {
            entry: state.log_index(),
            sha256: Bytes::copy_from_slice(&state.digest()),
        });
        if let Ok(digest) = task.await {
            *lock(&self.digest) = Some(digest);
        }
    }

    /// The last digest; none before the first.
    pub(super) fn digest(&self) -> Option<proto::Digest> {
        lock(&self.digest).clone()
    }

    /// Holds the last digest against the leader's, where both are of the same entry.
    pub(super) fn compare(&self, leader: &proto::HelloResponse) {
        let (Some(local), Some(remote)) = (self.digest(), &leader.digest) else {
            return;
        };
        if local.entry != remote.entry {
            return;
        }
        let diverged = local != *remote;
        let was_diverged = self.diverged.swap(diverged, Ordering::Relaxed);
        if diverged && !was_diverged {
            tracing::error!(
                entry = local.entry,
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
    pub fn has_diverged(&self) -> bool {
        let core = self.core();
        let diverged = core.is_some_and(|core| core.comparison.diverged.load(Ordering::Relaxed));
        diverged && !*self.0.is_leader.borrow()
    }
}
