//! The leader's part in a mesh below the oldest feature level that this version serves.

use xds_api::node::OLDEST_SERVED_LEVEL;

use crate::core::RaftNode;
use crate::{MemberStatus, MembershipError, Raft};
use controller_core::consensus::FinalizeError;
use controller_model::State;
use controller_model::upgrade::UnservedMesh;

impl Raft {
    /// Transfers leadership to a controller that serves the mesh. If there is none, raises the
    /// feature level, unless that is held.
    pub(crate) async fn lead_unserved_mesh(
        &self,
        core: &RaftNode,
        state: &State,
    ) -> Result<(), MembershipError> {
        let level = state.mesh().level();
        let members = self.members();
        let is_older =
            |status: &&MemberStatus| status.id != core.node && status.member.serves(level);
        let older = members.iter().filter(is_older);
        let successors = older
            .clone()
            .filter(|status| status.is_voter && status.is_reachable);
        if let Some(successor) = successors.min_by_key(|status| status.lag) {
            tracing::warn!(
                to = successor.member.name,
                "this version does not serve feature level {level}; transferring leadership"
            );
            return self.start_leader_transfer(core, Some(successor.id)).await;
        }
        // A probe of an unreachable member would delay every maintenance round.
        if older.count() == 0
            && !state.is_level_held()
            && members.iter().all(|status| status.is_reachable)
            && let Err(unserved) = state.check_served()
            && let Err(error) = self
                .raise_to_served_level(core, unserved, "the upgrade of all controllers")
                .await
        {
            tracing::debug!(%error, "cannot raise the feature level; retrying in the next round");
        }
        Ok(())
    }

    /// Raises the mesh to [`OLDEST_SERVED_LEVEL`], even if its level is held: the label cannot be
    /// edited until then.
    pub(super) async fn raise_to_served_level(
        &self,
        core: &RaftNode,
        unserved: UnservedMesh,
        author: &str,
    ) -> Result<(), FinalizeError> {
        if !unserved.outdated.is_empty() {
            return Err(unserved.into());
        }
        self.raise_level(core, OLDEST_SERVED_LEVEL, author).await?;
        tracing::warn!(
            author,
            "raised the mesh to feature level {OLDEST_SERVED_LEVEL}, the oldest that this version serves. Some objects may change their meaning; see \"Older meshes and proxies\" in docs/guides/upgrade.md"
        );
        Ok(())
    }
}
