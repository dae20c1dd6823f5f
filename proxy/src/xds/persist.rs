//! When the configuration is stored: once for a burst of changes, and beside everything else.

use super::disk::{CacheOwner, ConfigCache};
use super::state::XdsState;
use crate::files::FileError;
use crate::identity::Credentials;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;

/// From a change until it is on disk, so that a burst is written once.
pub(super) const SAVE_DELAY: Duration = Duration::from_millis(500);
/// The same where only the index has moved, and until it is tried again where the disk has refused.
pub(super) const SAVE_INDEX_DELAY: Duration = Duration::from_secs(30);

/// The way of what is held to the disk.
pub(super) struct Persister {
    cache: ConfigCache,
    /// When what is held is to be stored; none: it has not changed.
    at: Option<Instant>,
    /// What is being stored. A disk may take seconds, and nothing else waits for it.
    task: Option<JoinHandle<Result<(), FileError>>>,
}

impl Persister {
    pub(super) fn new(cache: ConfigCache) -> Self {
        Self {
            cache,
            at: None,
            task: None,
        }
    }

    /// What is held has changed.
    pub(super) fn schedule(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.at = Some(self.at.map_or(at, |current| current.min(at)));
    }

    /// When to begin. One after the other.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.at.filter(|_| self.task.is_none())
    }

    /// Begins to store what is held, if it has changed.
    pub(super) fn begin(&mut self, state: &XdsState, credentials: Option<&Credentials>) {
        // Where something is missing yet, what comes with it is saved.
        let due = self.at.take();
        let (Some(_), Some(credentials), Some(version)) = (due, credentials, state.version())
        else {
            return;
        };
        let owner = CacheOwner {
            identity: Arc::clone(&credentials.identity),
            not_after: credentials.not_after,
        };
        let body = ConfigCache::encode(&owner, version, state.store());
        let cache = self.cache.clone();
        self.task = Some(tokio::task::spawn_blocking(move || cache.store(&body)));
    }

    /// What became of the storing that is under way; never, where there is none.
    pub(super) async fn join(&mut self) -> Result<(), FileError> {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        let result = task.await;
        self.task = None;
        result.unwrap_or(Ok(()))
    }

    /// Where the disk has refused it is tried over.
    pub(super) fn handle_result(&mut self, result: Result<(), FileError>) {
        if let Err(error) = result {
            let error = &error as &dyn std::error::Error;
            warn!(
                error,
                "cannot save the config; a restart will need a reachable controller"
            );
            self.schedule(SAVE_INDEX_DELAY);
        }
    }

    /// Waits for the disk.
    pub(super) async fn finish(&mut self) {
        if self.task.is_some() {
            let result = self.join().await;
            self.handle_result(result);
        }
    }
}
