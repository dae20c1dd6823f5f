//! Persists the config in the background, with debouncing.

use super::disk::{CacheOwner, ConfigCache};
use super::state::XdsState;
use crate::control_plane::identity::Credentials;
use crate::util::files::FileError;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;

/// The delay before a change is written, so that a burst causes one write.
pub(super) const SAVE_DELAY: Duration = Duration::from_millis(500);
/// The delay if only the index has changed, and before a failed write is retried.
pub(super) const SAVE_INDEX_DELAY: Duration = Duration::from_secs(30);

/// A debounced writer of the config cache.
pub(super) struct Persister {
    cache: ConfigCache,
    /// When the next write is due. `None` if nothing has changed.
    at: Option<Instant>,
    /// The write in progress. It may take seconds, and must not block anything else.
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

    /// Schedules a write after `delay`, unless an earlier one is scheduled.
    pub(super) fn schedule(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.at = Some(self.at.map_or(at, |current| current.min(at)));
    }

    /// Returns when to start the next write. Writes never overlap.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.at.filter(|_| self.task.is_none())
    }

    /// Starts a write if one is scheduled.
    pub(super) fn begin(&mut self, state: &XdsState, credentials: Option<&Credentials>) {
        // If the certificate or the config is still missing, its arrival schedules another write.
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

    /// Waits for the result of the write in progress. Never completes if there is none.
    pub(super) async fn join(&mut self) -> Result<(), FileError> {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        let result = task.await;
        self.task = None;
        result.unwrap_or(Ok(()))
    }

    /// Logs a failed write and schedules a retry.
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

    /// Waits for the write in progress, if any.
    pub(super) async fn finish(&mut self) {
        if self.task.is_some() {
            let result = self.join().await;
            self.handle_result(result);
        }
    }
}
