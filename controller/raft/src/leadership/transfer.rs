//! Leader transfer: the leader makes a voter start an election at once. An operator, a graceful
//! shutdown and a full disk each request one.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::core::{EngineMetrics, RaftNode};
use crate::status::is_responsive;
use crate::transport::wire::LeaderRequest;
use crate::{MembershipError, NodeId, Raft};

/// The target's log is nearly complete, so a leader transfer takes about one election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// A voter that has been unresponsive for longer cannot be the target of a transfer.
pub(crate) const MAX_TARGET_SILENCE: Duration = Duration::from_secs(2);

impl Raft {
    /// Transfers leadership to a member, by ID or name, or to the most up-to-date voter if `None`.
    /// Waits for the transfer and returns the new leader's name.
    pub async fn transfer_leadership(
        &self,
        member: Option<&str>,
    ) -> Result<String, MembershipError> {
        let to = member.map(|member| self.find_member(member)).transpose()?;
        let deadline = Instant::now() + self.0.settings.timing.scale(TRANSFER_TIMEOUT);
        let old_leader = self.wait_for_leader(deadline).await?;
        if to == Some(old_leader) {
            return Ok(self.name_of(old_leader));
        }
        self.send_to_leader(LeaderRequest::Transfer(to)).await?;
        let is_done = |leader: Option<NodeId>| {
            leader.is_some() && leader != Some(old_leader) && (to.is_none() || leader == to)
        };
        let mut leadership = self.leadership();
        let transferred = tokio::time::timeout_at(
            deadline,
            leadership.wait_for(|current| is_done(current.leader)),
        )
        .await;
        match transferred {
            Ok(Ok(current)) => Ok(self.name_of(current.leader.unwrap_or(old_leader))),
            _ => Err(MembershipError::Rejected(
                "the leadership transfer timed out; see `maille members`".into(),
            )),
        }
    }

    /// On the leader, starts a transfer without waiting for its outcome.
    pub(crate) async fn start_leader_transfer(
        &self,
        core: &RaftNode,
        to: Option<NodeId>,
    ) -> Result<(), MembershipError> {
        let voters: BTreeSet<NodeId> = core.membership().voter_ids().collect();
        let to = match to {
            Some(to) => to,
            None => most_up_to_date(core, &voters)
                .ok_or_else(|| MembershipError::Rejected("no other voter is reachable".into()))?,
        };
        if !voters.contains(&to) {
            let text = format!(
                "{} is not a voter, so it cannot become the leader",
                self.name_of(to)
            );
            return Err(MembershipError::Rejected(text));
        }
        // The target became the leader after the request was sent. openraft would block writes
        // while it waits for a transfer to itself.
        if to == core.node {
            return Ok(());
        }
        // Otherwise there would be no leader until the next election.
        if !can_take_over(core, &core.metrics(), to) {
            let text = format!(
                "{} is unreachable, so it cannot become the leader",
                self.name_of(to)
            );
            return Err(MembershipError::Rejected(text));
        }
        core.losses.lock().excuse(core.metrics().current_term);
        let result = core.engine.trigger().transfer_leader(to).await;
        result.map_err(|fatal| MembershipError::Rejected(fatal.to_string()))
    }
}

fn can_take_over(core: &RaftNode, metrics: &EngineMetrics, node: NodeId) -> bool {
    is_responsive(core, metrics, node, core.timing.scale(MAX_TARGET_SILENCE))
}

/// Returns the responsive voter with the longest log, other than this one.
fn most_up_to_date(core: &RaftNode, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let metrics = core.metrics();
    let replication = metrics.replication.as_ref()?;
    let others = replication.iter().filter(|(id, _)| {
        voters.contains(id) && **id != core.node && can_take_over(core, &metrics, **id)
    });
    others
        .max_by_key(|(_, matched)| **matched)
        .map(|(id, _)| *id)
}
