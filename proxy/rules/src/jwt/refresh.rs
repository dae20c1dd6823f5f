//! The issuers whose keys seem to be out of date.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

/// The issuers of tokens that had an unknown key ID. Only configured issuers are added, so the set
/// is bounded. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct KeyRefreshQueue {
    issuers: Arc<Mutex<BTreeSet<String>>>,
    added: Arc<Notify>,
}

impl KeyRefreshQueue {
    pub(super) fn push(&self, issuer: &str) {
        if self.issuers().insert(issuer.to_owned()) {
            self.added.notify_one();
        }
    }

    /// Removes and returns all issuers.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.issuers()).into_iter().collect()
    }

    /// Waits until there are issuers, and takes them.
    pub async fn next_batch(&self) -> Vec<String> {
        loop {
            let issuers = self.take();
            if !issuers.is_empty() {
                return issuers;
            }
            self.added.notified().await;
        }
    }

    fn issuers(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.issuers.lock()
    }
}
