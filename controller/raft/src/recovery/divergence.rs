//! Detects divergence between the replicas' states.
//!
//! Each controller periodically computes a digest of its state. The schedule follows committed
//! time, so all do so at the same entry. Followers compare their digest with the leader's, because
//! diverged replicas would otherwise serve different configuration unnoticed. Divergence is only
//! reported: neither side can know which one is wrong.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use xds_api::maille::v1 as proto;

use crate::Raft;
use controller_model::State;

/// A digest takes about as long to compute as a snapshot takes to encode.
const DIGEST_INTERVAL_MILLIS: u64 = 10 * 60 * 1000;

/// Returns whether a digest is due when committed time (Unix ms) moves from `before` to `after`.
pub(crate) const fn is_due(before: u64, after: u64) -> bool {
    before / DIGEST_INTERVAL_MILLIS != after / DIGEST_INTERVAL_MILLIS
}

/// The latest local digest and the result of comparing it.
#[derive(Debug, Default)]
pub(crate) struct DivergenceCheck {
    /// The state to digest next.
    pending: Mutex<Option<Arc<State>>>,
    digest: Mutex<Option<proto::Digest>>,
    diverged: AtomicBool,
}

impl DivergenceCheck {
    /// Schedules a digest of `state`. Replaces a pending one, as log replay would queue hundreds.
    pub(crate) fn schedule(&self, state: Arc<State>) {
        *self.pending.lock() = Some(state);
    }

    /// Computes the pending digest on a blocking thread.
    pub(crate) async fn compute_digest(&self) {
        let Some(state) = self.pending.lock().take() else {
            return;
        };
        let task = tokio::task::spawn_blocking(move || proto::Digest {
            entry: state.log_index(),
            sha256: Bytes::copy_from_slice(&state.digest()),
        });
        if let Ok(digest) = task.await {
            *self.digest.lock() = Some(digest);
        }
    }

    /// Returns the latest digest, if any.
    pub(crate) fn digest(&self) -> Option<proto::Digest> {
        self.digest.lock().clone()
    }

    /// Compares the latest digest with the leader's, if both are for the same entry.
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
        self.core()?.divergence.digest()
    }

    /// Returns whether this controller is a follower whose state differs from the leader's.
    pub fn has_diverged(&self) -> bool {
        let core = self.core();
        let diverged = core.is_some_and(|core| core.divergence.diverged.load(Ordering::Relaxed));
        diverged && !*self.0.is_leader.borrow()
    }
}
