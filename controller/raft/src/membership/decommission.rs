//! Decommissioning. A member that leaves permanently removes itself while it can still vote, so
//! that several members can leave at once and each removal has a quorum. Its data is useless
//! afterwards, because it could only vote under its old identity.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tonic::Code;
use xds_api::maille::v1 as proto;

use super::members::MembershipError;
use crate::Raft;
use crate::core::RaftNode;
use crate::status::time_since_contact;
use crate::transport::network::with_timeout;
use crate::transport::wire::LeaderRequest;
use crate::types::NodeId;
use controller_core::consensus::ConsensusError;

/// Kubernetes kills the pod after 30 s, and streams must also drain within that time.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before a retry, during which the leader may change or a member may return.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time without a leader before checking for removal. No election takes this long.
const REMOVAL_CHECK_AFTER: Duration = Duration::from_secs(5);
const REMOVAL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

impl Raft {
    /// Leaves the cluster permanently and waits until the removal is committed. `remains` returns
    /// whether the named member remains. One such member becomes the leader.
    ///
    /// # Errors
    /// Fails, and stays a member, if the others would have no quorum or do not respond in time.
    pub async fn leave(&self, remains: impl Fn(&str) -> bool) -> Result<(), MembershipError> {
        if self.0.directory.identity().membership.is_none() {
            return Ok(());
        }
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        loop {
            let result = tokio::time::timeout_at(deadline, self.try_leave(&remains)).await;
            let error = match result {
                Ok(Ok(())) => break,
                Ok(Err(error)) => error,
                Err(_) => ConsensusError::Unknown("timed out waiting for a quorum".into()).into(),
            };
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.mark_directory_removed();
        Ok(())
    }

    async fn try_leave(&self, remains: &impl Fn(&str) -> bool) -> Result<(), MembershipError> {
        let core = self.require_core()?;
        if core.engine.is_leader() {
            let members = self.members().into_iter();
            let candidates = members.filter(|status| {
                status.is_voter && status.is_reachable && remains(&status.member.name)
            });
            let target = candidates.min_by_key(|status| status.lag).ok_or_else(|| {
                MembershipError::Rejected("none of the remaining voters is reachable".into())
            })?;
            self.transfer_leadership(Some(&target.member.name)).await?;
        }
        self.send_to_leader(LeaderRequest::Remove(core.node)).await
    }

    fn mark_directory_removed(&self) {
        if let Err(error) = self.0.directory.leave() {
            tracing::error!(
                error = error.full_text(),
                "cannot mark the data directory as removed from the cluster; empty it before you start a controller on it again"
            );
        }
    }

    /// Exits if this controller was removed while offline. Applies only if members need no token,
    /// so that it rejoins after a restart.
    pub(crate) async fn exit_if_removed(&self, core: &RaftNode) {
        let settings = &self.0.settings;
        let is_member = self.0.directory.identity().membership.is_some();
        let should_check = settings.peers_are_members
            && is_member
            && time_since_contact(core) >= REMOVAL_CHECK_AFTER;
        if should_check && self.is_removed(core).await {
            self.mark_directory_removed();
            let text = "this controller was removed from the cluster; restart it to rejoin as a new member";
            self.fail(text.into());
        }
    }

    /// Returns whether a leader, confirmed by a quorum, does not know this controller.
    async fn is_removed(&self, core: &RaftNode) -> bool {
        let probe = async |node: NodeId| {
            let Some(mut link) = core.link(node) else {
                return false;
            };
            let request = proto::ReadIndexRequest {
                envelope: Some(link.envelope),
                quorum: true,
            };
            let response =
                with_timeout(REMOVAL_CHECK_TIMEOUT, link.client.read_index(request)).await;
            response.is_err_and(|status| status.code() == Code::NotFound)
        };
        let others = core.other_members();
        join_all(others.map(probe)).await.contains(&true)
    }
}
