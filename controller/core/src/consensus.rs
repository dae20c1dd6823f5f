//! The consensus interface: committed state, proposals, linearizable reads and leadership.
//!
//! Raft implements it, so that `identity`, `registration` and `admin` can be tested without Raft.

pub mod handover;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::LeaseId;
use xds_api::maille::v1::{ShareRequest, ShareResponse};

use crate::util::analysis;
use controller_model::upgrade::{UnservedMesh, UpgradeBlocker};
use controller_model::{
    ApplyResult, IssuanceRecord, Mesh, Proposal, Rejection, RejectionCode, State,
};

/// How long [`wait_throttled`] ignores a channel after a change that it was not waiting for.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(50);

/// A failed write or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusError {
    /// The outcome is unknown. The same `(client, sequence)` can be proposed again.
    #[error("{0}; the write may or may not have been committed")]
    Unknown(String),
    /// The operation did not happen: there is no leader, no quorum or no space.
    #[error("{0}")]
    Unavailable(String),
}

impl From<UnservedMesh> for ConsensusError {
    fn from(unserved: UnservedMesh) -> Self {
        Self::Unavailable(unserved.to_string())
    }
}

/// A failure to finalize an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FinalizeError {
    #[error(transparent)]
    Blocked(#[from] UpgradeBlocker),
    /// Some controllers cannot reach the oldest feature level that this version serves.
    #[error(transparent)]
    Unserved(#[from] UnservedMesh),
    /// The name of a controller.
    #[error(
        "controller {0} does not respond, so its version is unknown; start it, or remove it with `maille members remove`"
    )]
    Unreachable(String),
    /// The number of changes to traffic, which only an operator may accept.
    #[error(
        "the upgrade is not finalized while the check `finalization` has findings ({0} now); \
         follow their advice in `maille check`, or accept them with `maille upgrade finalize`"
    )]
    PendingChanges(usize),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
}

/// The cluster, as seen from one controller.
pub trait Consensus: fmt::Debug + Send + Sync + 'static {
    /// Returns a watch of this controller's applied state.
    fn state(&self) -> watch::Receiver<Arc<State>>;

    /// Returns a watch of whether this controller is the leader of a mesh that it serves.
    fn leader_watch(&self) -> watch::Receiver<bool>;

    /// Returns a recent count of the changes to traffic that finalizing the upgrade would make.
    /// Returns `None` before the first count, or if there is no upgrade that can be finalized.
    fn pending_changes(&self) -> Option<usize> {
        None
    }

    /// Proposes a write through the leader. `Ok` means committed, but may hold a rejection.
    fn propose(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>>;

    /// Reads linearizably: the state includes every write acknowledged before the call.
    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>>;

    /// Returns the term in which this controller is the leader, once it has applied all entries of
    /// earlier terms. [`Self::state`] then includes every acknowledged write, unless a later term
    /// has begun. In that case [`Self::propose_in_term`] cannot commit.
    fn leader_term(&self) -> Option<u64> {
        None
    }

    /// Proposes a write only if this controller is still the leader of `term`. Returns `None` if
    /// the caller must use [`Self::propose`] instead.
    fn propose_in_term(
        &self,
        _term: u64,
        _proposal: Proposal,
    ) -> BoxFuture<'static, Result<Option<ApplyResult>, ConsensusError>> {
        Box::pin(async { Ok(None) })
    }

    /// Reports to the leader which leases were renewed here. Writes nothing to the log.
    fn renew_leases(&self, leases: Vec<LeaseId>) -> BoxFuture<'static, Result<(), ConsensusError>>;

    /// Returns a batch of issuance records from this number on, in order, including archived ones.
    fn issuance_records(
        &self,
        _from: u64,
    ) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, ConsensusError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// Leader-only writes, which are never forwarded.
pub trait LeaderConsensus: Consensus {
    /// Returns a watch of the term in which this controller is the leader, if it is.
    fn term(&self) -> watch::Receiver<Option<u64>>;

    /// Proposes a write only if this controller is the leader.
    fn propose_as_leader(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>>;

    /// Raises the feature level to that of this version, unless that would change traffic. Returns
    /// the previous level.
    fn finalize_implicitly(&self, author: String)
    -> BoxFuture<'static, Result<u32, FinalizeError>>;
}

/// The leader's division of mesh-wide rate limits, which is never written to the log.
pub trait ShareAllocator: Consensus {
    /// Returns the leader's shares for the workload `holder`. The caller validates the request.
    fn lease_shares(
        &self,
        holder: String,
        request: ShareRequest,
    ) -> BoxFuture<'_, Result<ShareResponse, Status>>;
}

/// The leader's receiver of lease renewals forwarded by other controllers.
pub trait LeaseSink: fmt::Debug + Send + Sync + 'static {
    /// Renews the known leases and returns the unknown ones.
    fn renew(&self, leases: &[LeaseId]) -> Vec<LeaseId>;
}

/// Fails if finalizing the upgrade would change traffic. `count_changes` runs in the analysis pool.
pub async fn require_no_changes(
    mesh: &Mesh,
    count_changes: fn(&Mesh) -> usize,
) -> Result<(), FinalizeError> {
    let mesh = mesh.clone();
    match analysis::run(move || count_changes(&mesh)).await {
        Ok(0) => Ok(()),
        Ok(count) => Err(FinalizeError::PendingChanges(count)),
        Err(error) => {
            let message = format!("cannot predict the effects of finalizing the upgrade: {error}");
            Err(ConsensusError::Unavailable(message).into())
        }
    }
}

/// Waits for a condition like [`watch::Receiver::wait_for`], but a busy channel wakes the task only
/// once per interval. The state changes with every write, and most tasks wait for rare changes.
///
/// # Errors
/// The channel has closed.
pub async fn wait_throttled<T>(
    values: &mut watch::Receiver<T>,
    mut condition: impl FnMut(&T) -> bool,
) -> Result<(), watch::error::RecvError> {
    while !condition(&values.borrow_and_update()) {
        values.changed().await?;
        if condition(&values.borrow_and_update()) {
            break;
        }
        tokio::time::sleep(THROTTLE_INTERVAL).await;
    }
    Ok(())
}

impl From<ConsensusError> for Status {
    fn from(error: ConsensusError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// Converts a rejected command to a gRPC status.
pub fn rejection_status(rejection: &Rejection) -> Status {
    let text = rejection.message.clone();
    match rejection.code() {
        RejectionCode::Invalid | RejectionCode::BrokenReferences => Status::invalid_argument(text),
        RejectionCode::NotFound => Status::not_found(text),
        RejectionCode::Conflict
        | RejectionCode::TokenUsed
        | RejectionCode::TokenExpired
        | RejectionCode::Superseded => Status::failed_precondition(text),
        RejectionCode::Revoked => Status::permission_denied(text),
        RejectionCode::Exhausted => Status::resource_exhausted(text),
        RejectionCode::OutOfSequence => Status::aborted(text),
    }
}

/// Returns the result of an accepted command, or the gRPC status of its rejection.
pub fn accepted(applied: ApplyResult) -> Result<ApplyResult, Status> {
    let result = applied.into_result();
    result.map_err(|rejection| rejection_status(&rejection))
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn throttled_wait_is_delayed_only_after_an_irrelevant_change() {
        let (sender, mut values) = watch::channel(0);
        let mut waiting = wait_throttled(&mut values, |value| *value == 1).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        sender.send_replace(1);
        assert!(waiting.now_or_never().is_some());

        let mut waiting = wait_throttled(&mut values, |value| *value == 3).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        sender.send_replace(2);
        assert!((&mut waiting).now_or_never().is_none());
        sender.send_replace(3);
        assert!((&mut waiting).now_or_never().is_none());
        let result = tokio::time::timeout(Duration::from_secs(20), waiting).await;
        assert!(matches!(result, Ok(Ok(()))));
    }
}
