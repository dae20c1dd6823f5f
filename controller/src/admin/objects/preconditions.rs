//! The rules for a write that the state machine does not enforce, because it must replay the logs
//! of earlier releases, and give the same result in every version.

use tonic::Status;

use super::documents::WritePlan;
use super::problems::validation_status;
use crate::admin::finalization;
use controller_capabilities::rejected_omissions;
use controller_core::consensus::{Consensus, FinalizeError, require_no_changes};
use controller_model::{AnyObject, State};

impl WritePlan {
    /// Fails if the plan sets a field of `MeshSettings`, and ends a protection by omitting it.
    pub(super) async fn reject_omissions(&self, consensus: &dyn Consensus) -> Result<(), Status> {
        for parsed in self.written() {
            let AnyObject::MeshSettings(new) = &parsed.object else {
                continue;
            };
            // The protection may have been written through another controller a moment ago.
            let state = consensus.read().await?;
            let Some(old) = state.mesh().settings() else {
                continue;
            };
            let errors = rejected_omissions(state.mesh(), &old.object, new).into_iter();
            let problems = Vec::from_iter(errors.map(|(path, text)| parsed.problem(&path, text)));
            if !problems.is_empty() {
                return Err(validation_status(problems));
            }
        }
        Ok(())
    }

    /// Fails if the plan needs a finalization that would change traffic. For dry runs: Raft applies
    /// this rule to real writes.
    pub(super) async fn reject_finalization(
        &self,
        consensus: &dyn Consensus,
        state: &State,
    ) -> Result<(), Status> {
        if !state.is_finalized_by(&self.command()) {
            return Ok(());
        }
        // The recent count includes the changes that only the reports of proxies show.
        let checked = match consensus.pending_changes() {
            Some(count @ 1..) => Err(FinalizeError::PendingChanges(count)),
            _ => require_no_changes(state.mesh(), finalization::count).await,
        };
        checked.map_err(|error| {
            let message = format!("the objects need a higher feature level, but {error}");
            Status::failed_precondition(message)
        })
    }
}
