//! Quorum check: confirms leadership with a fresh round of requests to the voters.
//!
//! openraft's leader lease and read index both depend on when an acknowledged message was sent. If
//! the response to an older message arrives after a newer one was sent (after a process or network
//! stall), 0.10.0-alpha.37 uses the newer send time, and a deposed leader still trusts its lease.
//! Reads served to clients must not depend on that.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use xds_api::maille::v1 as proto;

use crate::Raft;
use crate::core::RaftNode;
use crate::propose::LeaderError;
use crate::transport::network::with_timeout;
use crate::types::{NodeId, stored_vote};
use controller_store::log::Vote;

/// Timeout for a voter's response. The voter only reads its own vote.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// The error message for a leader without a quorum.
pub(crate) const NO_QUORUM: &str = "the leader cannot reach a quorum of controllers; check `maille members`. If a majority have lost their disks, see docs/guides/disaster-recovery.md";

impl Raft {
    /// Waits until a majority of voters confirm, after this call starts, that they have no vote
    /// newer than `vote`. Any earlier commit by a newer leader would have involved one of them.
    pub(crate) async fn confirm_leadership(
        &self,
        core: &RaftNode,
        vote: Vote,
    ) -> Result<(), LeaderError> {
        let membership = core.membership();
        let mut confirmed = BTreeSet::from([core.node]);
        let others = membership.voter_ids().filter(|id| *id != core.node);
        let mut pending: FuturesUnordered<_> = others
            .collect::<BTreeSet<NodeId>>()
            .into_iter()
            .map(async |id| {
                let response = self.probe_voter(core, id, vote).await;
                response
                    .is_some_and(|response| response.confirmed)
                    .then_some(id)
            })
            .collect();
        loop {
            let mut configs = membership.get_joint_config().iter();
            if configs.all(|voters| is_majority(voters, &confirmed)) {
                return Ok(());
            }
            match pending.next().await {
                Some(voter) => confirmed.extend(voter),
                None => return Err(LeaderError::Unavailable(NO_QUORUM.into())),
            }
        }
    }

    /// Returns the clocks of the other `voters` that report one, in Unix milliseconds.
    pub(super) async fn voter_clocks(
        &self,
        core: &RaftNode,
        voters: &BTreeSet<NodeId>,
    ) -> Vec<u64> {
        let responses = self.probe_voters(core, voters).await;
        let clocks = responses.into_iter().map(|response| response.time_millis);
        clocks.filter(|time| *time != 0).collect()
    }

    /// Counts the `voters` that respond right now. The leader's last contact may predate a crash.
    pub(crate) async fn count_reachable(
        &self,
        core: &RaftNode,
        voters: &BTreeSet<NodeId>,
    ) -> usize {
        let others = self.probe_voters(core, voters).await.len();
        others + usize::from(voters.contains(&core.node))
    }

    /// Returns the responses of all `voters` other than this controller.
    async fn probe_voters(
        &self,
        core: &RaftNode,
        voters: &BTreeSet<NodeId>,
    ) -> Vec<proto::ConfirmResponse> {
        let Ok(vote) = current_vote(core).await else {
            return Vec::new();
        };
        let others = voters.iter().filter(|id| **id != core.node);
        let responses = join_all(others.map(|id| self.probe_voter(core, *id, vote))).await;
        responses.into_iter().flatten().collect()
    }

    async fn probe_voter(
        &self,
        core: &RaftNode,
        node: NodeId,
        vote: Vote,
    ) -> Option<proto::ConfirmResponse> {
        let mut link = core.link(node)?;
        let request = proto::ConfirmRequest {
            envelope: Some(link.envelope),
            term: vote.term,
            leader: vote.node,
        };
        let timeout = core.timing.scale(CONFIRM_TIMEOUT);
        match with_timeout(timeout, link.client.confirm(request)).await {
            Ok(response) => Some(response),
            Err(status) => {
                tracing::debug!(node, %status, "a peer did not confirm leadership");
                None
            }
        }
    }
}

fn is_majority(voters: &BTreeSet<NodeId>, confirmed: &BTreeSet<NodeId>) -> bool {
    voters.intersection(confirmed).count() > voters.len() / 2
}

/// Returns this controller's vote from the engine itself, because the engine's metrics lag.
///
/// Callers are often cancelled: a leader drops its remaining requests once a majority has confirmed
/// it. openraft's `with_raft_state` logs an error in that case, so this uses its own channel.
pub(crate) async fn current_vote(core: &RaftNode) -> Result<Vote, LeaderError> {
    let (sender, vote) = oneshot::channel();
    let request = core.engine.external_request(|state| {
        sender.send(stored_vote(state.vote_ref())).ok();
    });
    let sent = request.await;
    sent.map_err(|fatal| LeaderError::Unavailable(fatal.to_string()))?;
    vote.await
        .map_err(|_| LeaderError::Unavailable("Raft has stopped on this controller".into()))
}

/// Returns whether a voter with the vote `local` has not moved past the given leader.
pub(crate) fn confirms(local: Vote, term: u64, leader: NodeId) -> bool {
    (local.term, local.node) <= (term, leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
        let check = |voters: &[NodeId], confirmed: &[NodeId], expected| {
            assert_eq!(is_majority(&set(voters), &set(confirmed)), expected);
        };
        check(&[1, 2, 3], &[1], false);
        check(&[1, 2, 3], &[1, 3], true);
        check(&[1, 2, 3, 4], &[1, 2], false);
        check(&[1, 2, 3], &[1, 7, 8], false);
        check(&[1], &[1], true);
    }

    #[test]
    fn voter_with_a_newer_vote_does_not_confirm() {
        let vote = |term, node| Vote {
            term,
            node,
            committed: false,
        };
        assert!(confirms(vote(4, 3), 5, 1));
        assert!(confirms(vote(5, 1), 5, 1));
        assert!(!confirms(vote(5, 2), 5, 1));
        assert!(!confirms(vote(6, 1), 5, 1));
    }
}
