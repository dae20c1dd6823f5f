//! The rollback window of an upgrade: the seven days after which it is finalized by itself.
//!
//! They pass only while finalization would change no traffic. The count of such changes is no part
//! of the replicated state, because it differs between versions and can take long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use xds_api::node::LEVEL;

use crate::{Consistency, Raft};
use controller_core::consensus::{ConsensusError, FinalizeError, require_no_changes};
use controller_core::util::analysis;
use controller_model::State;
use controller_store::upgrade_marker;

/// How long an upgrade can be rolled back once all controllers run the new version: seven days, so
/// that weekly jobs have run.
const ROLLBACK_WINDOW_SECONDS: i64 = 7 * 24 * 3600;
/// The shortest interval between two counts of the pending changes.
const MIN_COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval after a count, as a multiple of its duration. A busy mesh thus spends 1% of a core
/// on counting, however large it is.
const COUNT_INTERVAL_FACTOR: u32 = 100;
/// The longest interval, so that `maille version` follows an edit.
const MAX_COUNT_INTERVAL: Duration = Duration::from_secs(120);

/// The number of changes that finalization would make to the mesh at one index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingChanges {
    pub(crate) count: usize,
    index: u64,
}

/// Keeps the count of pending changes current, and finalizes the upgrade when it is due.
pub(super) async fn run(raft: Raft) {
    let stopping = raft.0.stage.stopping();
    let rounds = async {
        loop {
            let state = raft.0.state.borrow().clone();
            let mut interval = MIN_COUNT_INTERVAL;
            if state.can_finalize() && state.check_served().is_ok() {
                interval = raft.update_pending_changes(&state).await;
                raft.finalize_if_due(&state).await;
            } else {
                raft.0.pending_changes.send_replace(None);
            }
            drop(state);
            tokio::time::sleep(interval).await;
        }
    };
    stopping.run_until_cancelled(rounds).await;
}

impl Raft {
    /// Returns when the rollback window ends, in Unix seconds, if it is running.
    pub fn rollback_deadline(&self, state: &State) -> Option<i64> {
        let since = (*self.0.upgraded_at.borrow())?;
        (self.is_window_running(state) == Some(true))
            .then(|| since.saturating_add(ROLLBACK_WINDOW_SECONDS))
    }

    /// Sets the number of pending changes that only the reports of proxies show, if it is known.
    pub fn set_reported_changes(&self, count: Option<usize>) {
        self.0.reported_changes.send_replace(count);
    }

    /// Returns the latest count of all pending changes.
    pub(crate) fn count_all_changes(&self) -> Option<usize> {
        let counted = (*self.0.pending_changes.borrow())?;
        Some(counted.count + (*self.0.reported_changes.borrow())?)
    }

    /// Returns `None` until the pending changes are counted.
    fn is_window_running(&self, state: &State) -> Option<bool> {
        if !state.can_finalize() {
            return Some(false);
        }
        self.count_all_changes().map(|count| count == 0)
    }

    /// Starts the rollback window when the upgrade could be finalized without changing traffic.
    /// Every member does so, because any of them may be the leader when the window ends.
    ///
    /// A rollback, a hold or a pending change resets the window. Removing the hold by mistake can
    /// thus be undone, and a change that vanishes while a workload restarts finalizes nothing.
    pub(crate) async fn track_rollback_window(&self) {
        let state = self.0.state.borrow().clone();
        let Some(is_running) = self.is_window_running(&state) else {
            return;
        };
        if is_running == self.0.upgraded_at.borrow().is_some() {
            return;
        }
        let since = is_running.then(|| state.time_seconds());
        let directory = Arc::clone(&self.0.directory);
        let write = move || upgrade_marker::write(&directory, LEVEL, since);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot record the start of the rollback window");
        }
        self.0.upgraded_at.send_replace(since);
    }

    /// Counts the pending changes if the mesh has changed. Returns the time until the next count.
    async fn update_pending_changes(&self, state: &State) -> Duration {
        let index = state.mesh().index();
        if self
            .0
            .pending_changes
            .borrow()
            .is_some_and(|it| it.index == index)
        {
            return MIN_COUNT_INTERVAL;
        }
        let count_changes = self.0.settings.count_pending_changes;
        let mesh = state.mesh().clone();
        let counted = analysis::run_in_background(move || {
            let started = Instant::now();
            (count_changes(&mesh), started.elapsed())
        });
        let Ok((count, duration)) = counted.await else {
            self.0.pending_changes.send_replace(None);
            return MAX_COUNT_INTERVAL;
        };
        let pending = PendingChanges { count, index };
        self.0.pending_changes.send_replace(Some(pending));
        (duration * COUNT_INTERVAL_FACTOR).clamp(MIN_COUNT_INTERVAL, MAX_COUNT_INTERVAL)
    }

    /// On the leader, finalizes the upgrade if its rollback window has ended.
    async fn finalize_if_due(&self, state: &State) {
        let deadline = self.rollback_deadline(state);
        let is_due = deadline.is_some_and(|deadline| deadline <= state.time_seconds());
        let is_leader = *self.0.is_leader.borrow();
        if is_due
            && is_leader
            && self.members().iter().all(|status| status.is_reachable)
            && let Err(error) = self
                .finalize_implicitly("the end of the rollback window")
                .await
        {
            tracing::debug!(%error, "cannot finalize the upgrade; retrying in the next round");
        }
    }

    /// Finalizes the upgrade without an operator's request, and so only if that changes no traffic.
    pub(crate) async fn finalize_implicitly(&self, author: &str) -> Result<u32, FinalizeError> {
        let state = self.read(Consistency::Consistent).await?.state;
        require_no_changes(state.mesh(), self.0.settings.count_pending_changes).await?;
        let reported = *self.0.reported_changes.borrow();
        let Some(reported) = reported else {
            let message = "cannot predict the effects of finalizing the upgrade while a host's \
                proxy is not connected; try again, or run `maille upgrade finalize`";
            return Err(ConsensusError::Unavailable(message.to_owned()).into());
        };
        if reported > 0 {
            return Err(FinalizeError::PendingChanges(reported));
        }
        self.finalize_upgrade(author).await
    }
}
