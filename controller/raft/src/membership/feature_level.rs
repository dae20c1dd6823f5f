//! Finalizes upgrades: on request, or for a write that needs the new feature level.

use std::time::Duration;

use futures_util::future::join_all;
use xds_api::node::LEVEL;

use super::bootstrap::send_hello;
use crate::core::RaftNode;
use crate::{Consistency, Raft};
use controller_core::consensus::{ConsensusError, FinalizeError};
use controller_model::command::SetLevel;
use controller_model::upgrade::UpgradeBlocker;
use controller_model::{ApplyResult, Command, Proposal, Rejection, RejectionCode, State};

/// How long a controller may take to report its feature level.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether a command may be appended to the log at the feature level of `state`.
pub(crate) fn is_admissible(state: &State, command: &Command) -> bool {
    state.check_proposable(command).is_ok() && state.check_level(command).is_ok()
}

impl Raft {
    /// Raises the feature level to that of this version, or a mesh that this version does not serve
    /// to the oldest level that it does. Returns the previous level.
    pub async fn finalize_upgrade(&self, author: &str) -> Result<u32, FinalizeError> {
        let core = self.require_core()?;
        let state = self.read(Consistency::Consistent).await?.state;
        let previous = state.mesh().level();
        if let Err(unserved) = state.check_served() {
            self.raise_to_served_level(&core, unserved, author).await?;
            return Ok(previous);
        }
        if state.is_finalized() {
            return Ok(previous);
        }
        if let Some(blocker) = state.upgrade_blocker() {
            return Err(blocker.into());
        }
        self.raise_level(&core, LEVEL, author).await?;
        tracing::info!(level = LEVEL, author, "finalized the upgrade");
        Ok(previous)
    }

    /// Commits a feature level, once every member has confirmed that it supports that level.
    pub(super) async fn raise_level(
        &self,
        core: &RaftNode,
        level: u32,
        author: &str,
    ) -> Result<(), FinalizeError> {
        self.probe_levels(core, level).await?;
        let proposal = Proposal {
            author: author.to_owned(),
            ..self.internal_proposal(Command::SetLevel(SetLevel { level }))
        };
        // A rejection means that the level is higher already.
        self.propose_admitted(core, proposal).await?;
        Ok(())
    }

    /// Fails unless every other member responds and supports the new level. Member records are not
    /// enough: a controller that is down may return with its old binary, and could not start.
    async fn probe_levels(&self, core: &RaftNode, level: u32) -> Result<(), FinalizeError> {
        let (inner, peers) = (&self.0, core.peers());
        let others = peers.iter().filter(|(id, _)| **id != core.node);
        let probes = others.map(|(id, peer)| async move {
            let (settings, address) = (&inner.settings, &peer.address);
            let (directory, connections) = (&inner.directory, &inner.connections);
            let hello = send_hello(settings, directory, connections, address, PROBE_TIMEOUT).await;
            match hello.filter(|hello| hello.directory == peer.directory) {
                Some(hello) if hello.max_level >= level => Ok(()),
                Some(hello) => Err(UpgradeBlocker::OlderControllers(vec![hello.name]).into()),
                None => Err(FinalizeError::Unreachable(self.name_of(*id))),
            }
        });
        join_all(probes).await.into_iter().collect()
    }

    /// Checks a proposal against the feature level, and finalizes the upgrade if the proposal needs
    /// that. Returns the result of a proposal that must not be appended to the log.
    ///
    /// This is checked locally, because an older leader would append the command.
    pub async fn admit(&self, proposal: &Proposal) -> Result<Option<ApplyResult>, ConsensusError> {
        let local = self.0.state.borrow().clone();
        if is_admissible(&local, &proposal.command) {
            return Ok(None);
        }
        // The level may have risen a moment ago.
        let state = self.read(Consistency::Consistent).await?.state;
        state.check_proposable(&proposal.command)?;
        let rejected = |rejection| Some(ApplyResult::rejected(state.mesh().index(), rejection));
        if !state.is_finalized_by(&proposal.command) {
            let rejection = state.check_level(&proposal.command).err();
            return Ok(rejection.and_then(rejected));
        }
        // A write that fails must not end the rollback window.
        let (_, result) = state.dry_run(&proposal.author, proposal.command.clone());
        if result.rejection.is_some() {
            return Ok(Some(result));
        }
        match self.finalize_implicitly(&proposal.author).await {
            Ok(_) => Ok(None),
            Err(FinalizeError::Consensus(error)) => Err(error),
            Err(error) => {
                let message = format!("the objects need a higher feature level, but {error}");
                Ok(rejected(Rejection::new(RejectionCode::Conflict, message)))
            }
        }
    }
}
