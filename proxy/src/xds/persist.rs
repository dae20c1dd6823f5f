//! Persists the config in the background, with debouncing.

use super::disk::{CacheOwner, ConfigCache};
use super::state::XdsState;
use proxy_control::identity::Credentials;
use proxy_core::util::files::FileError;
use proxy_core::util::handover::Handover;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;
use xds_api::workload_digest::WorkloadDigest;

/// The delay before a change is written, so that a burst causes one write.
pub(super) const SAVE_DELAY: Duration = Duration::from_millis(500);
/// The delay if only the index has changed, and before a failed write is retried.
pub(super) const SAVE_INDEX_DELAY: Duration = Duration::from_secs(30);
/// The longest delay of an ACK for the write of changed policies. The controller sends no other
/// listener meanwhile, so a stalled disk must not hold it for long.
pub(super) const POLICY_SAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// A debounced writer of the config cache.
pub(super) struct Persister {
    cache: ConfigCache,
    digest: Option<WorkloadDigest>,
    handover: Handover,
    /// When the next write is due. `None` if nothing has changed.
    at: Option<Instant>,
    /// The write in progress. It may take seconds, and must not block anything else.
    task: Option<JoinHandle<Result<(), FileError>>>,
    /// Whether the policies have changed since the last write began.
    has_new_policies: bool,
    /// Until when to wait for changed policies to be written. `None` once they are.
    policy_deadline: Option<Instant>,
}

impl Persister {
    pub(super) fn new(
        cache: ConfigCache,
        digest: Option<WorkloadDigest>,
        handover: Handover,
    ) -> Self {
        Self {
            cache,
            digest,
            handover,
            at: None,
            task: None,
            has_new_policies: false,
            policy_deadline: None,
        }
    }

    /// Schedules a write after `delay`, unless an earlier one is scheduled.
    pub(super) fn schedule(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.at = Some(self.at.map_or(at, |current| current.min(at)));
    }

    /// Schedules an immediate write, so that a restart does not bring back the previous policies.
    pub(super) fn schedule_policies(&mut self) {
        self.schedule(Duration::ZERO);
        self.has_new_policies = true;
        self.policy_deadline = Some(Instant::now() + POLICY_SAVE_TIMEOUT);
    }

    /// Returns until when an ACK should wait, while changed policies are not on disk.
    pub(super) fn policy_deadline(&self) -> Option<Instant> {
        self.policy_deadline
    }

    /// Returns when to start the next write. Writes never overlap.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.at.filter(|_| self.task.is_none())
    }

    /// Starts a write if one is scheduled.
    pub(super) fn begin(&mut self, state: &XdsState, credentials: Option<&Credentials>) {
        // A successor stores its own config, which has the destinations that are in use.
        let due = self.at.take().filter(|_| !self.handover.is_replaced());
        // If the certificate or the config is still missing, its arrival schedules another write.
        let (Some(_), Some(credentials), Some(version)) = (due, credentials, state.version())
        else {
            return;
        };
        let owner = CacheOwner {
            identity: Arc::clone(&credentials.identity),
            not_after: credentials.not_after,
            digest: self.digest,
        };
        let body = ConfigCache::encode(&owner, version, state.store());
        let cache = self.cache.clone();
        let has_new_policies = std::mem::take(&mut self.has_new_policies);
        self.task = Some(tokio::task::spawn_blocking(move || {
            let result = cache.store(&body);
            if result.is_err() && has_new_policies {
                // The file has outdated policies. The write's error is the one to report.
                cache.remove().ok();
            }
            result
        }));
    }

    /// Waits for the result of the write in progress. Never completes if there is none.
    pub(super) async fn join(&mut self) -> Result<(), FileError> {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        let result = task.await;
        self.task = None;
        if !self.has_new_policies {
            self.policy_deadline = None;
        }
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
