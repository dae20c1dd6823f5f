//! A member that goes for good has itself removed while it still votes: so many may go at once, and each removal has its majority. What it leaves on its disk
//! serves nobody, for it could only vote as who it was.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tonic::Code;
use xds_api::maille::v1 as proto;

use super::Raft;
use super::core::Core;
use super::members::MembersError;
use super::network::in_time;
use super::status::silence;
use super::types::NodeId;
use super::wire::Wish;
use crate::consensus::AgreementError;
use crate::store::StoreError;

/// How long leaving may take. Kubernetes kills after 30 s, and streams are still to end within them.
const LEAVE_LIMIT: Duration = Duration::from_secs(15);
/// Before trying again: a leader may have changed, and a member may be back.
const AGAIN: Duration = Duration::from_millis(100);
/// After so long without a leader a controller asks whether it is a member at all: no election takes as long.
const DOUBT_AFTER: Duration = Duration::from_secs(5);
/// How long a member may take to answer that.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

impl Raft {
    /// Leaves the cluster for good; returns once that is agreed on. `stays` says by name which members do not go, too: one of them leads afterwards.
    ///
    /// # Errors
    /// This controller is a member still: the others would have no quorum without it, or did not answer in time.
    pub async fn leave(&self, stays: impl Fn(&str) -> bool) -> Result<(), MembersError> {
        if self.0.directory.identity().membership.is_none() {
            return Ok(());
        }
        let deadline = Instant::now() + LEAVE_LIMIT;
        loop {
            let tried = tokio::time::timeout_at(deadline, self.try_to_leave(&stays)).await;
            let failure = match tried {
                Ok(Ok(())) => break,
                Ok(Err(failure)) => failure,
                Err(_) => AgreementError::Unknown("timed out waiting for a quorum".into()).into(),
            };
            if Instant::now() + AGAIN >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(AGAIN).await;
        }
        self.abandon_directory();
        Ok(())
    }

    async fn try_to_leave(&self, stays: &impl Fn(&str) -> bool) -> Result<(), MembersError> {
        let core = self.require_core()?;
        if core.engine.is_leader() {
            let members = self.members().into_iter();
            let heirs =
                members.filter(|one| one.is_voter && one.is_reachable && stays(&one.member.name));
            let heir = heirs.min_by_key(|one| one.lag).ok_or_else(|| {
                MembersError::Refused("none of the remaining voters is reachable".into())
            })?;
            self.transfer_leadership(Some(&heir.member.name)).await?;
        }
        self.wish(Wish::Remove(core.node)).await
    }

    fn abandon_directory(&self) {
        if let Err(error) = self.0.directory.leave() {
            tracing::error!(
                error = error.full_text(),
                "cannot mark the data directory as removed from the cluster; empty it before you start a controller on it again"
            );
        }
    }

    /// Ends a controller that was removed while it was away, where members need no token: started again, it joins anew.
    pub(super) async fn end_if_removed(&self, core: &Core) {
        let settings = &self.0.settings;
        let is_member = self.0.directory.identity().membership.is_some();
        let doubts = settings.peers_are_members && is_member && silence(core) >= DOUBT_AFTER;
        if doubts && self.is_removed(core).await {
            self.abandon_directory();
            let text = "this controller was removed from the cluster; restart it to rejoin as a new member";
            (settings.on_failure.0)(&StoreError::Refused(text.into()));
        }
    }

    /// Whether there is a leader, by a majority's word, that does not know this controller.
    async fn is_removed(&self, core: &Core) -> bool {
        let ask = async |node: NodeId| {
            let Some((mut client, envelope)) = self.within(|| core.call(node)) else {
                return false;
            };
            let request = proto::ReadIndexRequest {
                envelope: Some(envelope),
                quorum: true,
            };
            let answer = in_time(ANSWER_LIMIT, client.read_index(request)).await;
            answer.is_err_and(|status| status.code() == Code::NotFound)
        };
        let peers = core.peers().into_keys();
        let others = peers.filter(|node| *node != core.node);
        join_all(others.map(ask)).await.contains(&true)
    }
}
