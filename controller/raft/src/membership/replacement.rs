//! A controller that lost its data directory rejoins under its old name.
//!
//! It joins as a new member with a new node ID, because it has forgotten its votes. The member that
//! had the name is removed first.

use std::collections::BTreeSet;

use tonic::Status;
use xds_api::maille::v1 as proto;

use crate::Raft;
use crate::core::RaftNode;
use crate::types::NodeId;

impl Raft {
    /// Returns the member that has the joining controller's name and another data directory. This
    /// includes a member whose join or removal was interrupted.
    pub(super) fn member_with_same_name(&self, join: &proto::JoinRequest) -> Option<NodeId> {
        let state = self.0.state.borrow();
        let mut members = state.members().values();
        members
            .find(|member| member.name == join.name && member.directory != join.directory)
            .map(|member| member.id)
    }

    /// Rejects a controller whose name belongs to a member that is still running.
    pub(super) async fn check_name_is_free(
        &self,
        core: &RaftNode,
        join: &proto::JoinRequest,
    ) -> Result<(), Status> {
        let Some(member) = self.member_with_same_name(join) else {
            return Ok(());
        };
        if self.count_reachable(core, &BTreeSet::from([member])).await == 0 {
            return Ok(());
        }
        Err(Status::already_exists(format!(
            "the name {} belongs to member {member}, which is still running; give this controller \
             another `name`, or stop that member first",
            join.name
        )))
    }

    /// Removes the member that had the joining controller's name, unless that would lose the
    /// quorum. The caller has authorized the join, and has checked that the member is not running.
    pub(super) async fn remove_replaced_member(
        &self,
        core: &RaftNode,
        join: &proto::JoinRequest,
    ) -> Result<(), Status> {
        let Some(member) = self.member_with_same_name(join) else {
            return Ok(());
        };
        let removed = self.remove(core, member).await;
        removed.map_err(|error| Status::unavailable(error.to_string()))?;
        tracing::warn!(
            name = join.name,
            "a controller returned without its data; removed its previous membership"
        );
        Ok(())
    }
}
