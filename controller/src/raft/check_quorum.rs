//! Whether this controller still leads, by the word of a majority that is asked for it now.
//!
//! openraft's lease and its read index both rest on when what a follower has acknowledged was sent. Where the answer to an older message comes
//! after a newer one has left (a process that stood still, a network that did), 0.10.0-alpha.37 takes the newer one's time, and a leader that was
//! deposed meanwhile believes in its lease. What clients are shown may not rest on that.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use xds_api::maille::v1 as proto;

use super::Raft;
use super::core::Core;
use super::network::in_time;
use super::propose::Refused;
use super::types::{NodeId, stored_vote};
use crate::store::log::Vote;

/// How long a voter may take: it looks at its own vote.
const LIMIT: Duration = Duration::from_secs(1);
/// What is said where a leader is left without a majority.
pub(super) const NO_MAJORITY: &str = "the leader cannot reach a quorum of controllers; check `maille members`. If a majority have lost their disks, see docs/guides/backup-and-restore.md";

impl Raft {
    /// Returns once a majority of the voters has said, after the call, that it has voted for nobody later than `vote`. What had been committed under
    /// a later leader before the call would have had one of them.
    pub(super) async fn confirm(&self, core: &Core, vote: Vote) -> Result<(), Refused> {
        let membership = core.membership();
        let mut confirmed = BTreeSet::from([core.node]);
        let others = membership.voter_ids().filter(|id| *id != core.node);
        let mut asked: FuturesUnordered<_> = others
            .collect::<BTreeSet<NodeId>>()
            .into_iter()
            .map(async |id| {
                let answer = self.ask_voter(core, id, vote).await;
                answer.is_some_and(|answer| answer.confirmed).then_some(id)
            })
            .collect();
        loop {
            let mut configs = membership.get_joint_config().iter();
            if configs.all(|voters| majority(voters, &confirmed)) {
                return Ok(());
            }
            match asked.next().await {
                Some(one) => confirmed.extend(one),
                None => return Err(Refused::Unavailable(NO_MAJORITY.into())),
            }
        }
    }

    /// What time it is at these voters, but for this controller and those that do not say, in Unix milliseconds.
    pub(super) async fn clocks(&self, core: &Core, voters: &BTreeSet<NodeId>) -> Vec<u64> {
        let answers = self.ask_voters(core, voters).await;
        let clocks = answers.into_iter().map(|answer| answer.time_millis);
        clocks.filter(|time| *time != 0).collect()
    }

    /// How many of these voters are there at this moment. What a leader has heard of them may be older than a death.
    pub(super) async fn present(&self, core: &Core, voters: &BTreeSet<NodeId>) -> usize {
        let others = self.ask_voters(core, voters).await.len();
        others + usize::from(voters.contains(&core.node))
    }

    /// The answers of these voters, but for this controller.
    async fn ask_voters(
        &self,
        core: &Core,
        voters: &BTreeSet<NodeId>,
    ) -> Vec<proto::ConfirmResponse> {
        let Ok(vote) = own_vote(core).await else {
            return Vec::new();
        };
        let others = voters.iter().filter(|id| **id != core.node);
        let answers = join_all(others.map(|id| self.ask_voter(core, *id, vote))).await;
        answers.into_iter().flatten().collect()
    }

    async fn ask_voter(
        &self,
        core: &Core,
        node: NodeId,
        vote: Vote,
    ) -> Option<proto::ConfirmResponse> {
        let (mut client, envelope) = self.within(|| core.call(node))?;
        let request = proto::ConfirmRequest {
            envelope: Some(envelope),
            term: vote.term,
            leader: vote.node,
        };
        match in_time(LIMIT, client.confirm(request)).await {
            Ok(answer) => Some(answer),
            Err(status) => {
                tracing::debug!(node, %status, "a peer did not confirm leadership");
                None
            }
        }
    }
}

fn majority(voters: &BTreeSet<NodeId>, confirmed: &BTreeSet<NodeId>) -> bool {
    voters.intersection(confirmed).count() > voters.len() / 2
}

/// Returns this controller's vote from the engine itself, because the engine's metrics lag.
///
/// Callers are often cancelled: a leader drops its remaining requests once a majority has confirmed
/// it. openraft's `with_raft_state` logs an error in that case, so this uses its own channel.
pub(super) async fn own_vote(core: &Core) -> Result<Vote, Refused> {
    let (sender, vote) = oneshot::channel();
    let request = core.engine.external_request(|state| {
        sender.send(stored_vote(state.vote_ref())).ok();
    });
    let sent = request.await;
    sent.map_err(|fatal| Refused::Unavailable(fatal.to_string()))?;
    vote.await
        .map_err(|_| Refused::Unavailable("Raft has stopped on this controller".into()))
}

/// Whether a voter with this vote has gone past a leader.
pub(super) fn confirms(own: Vote, term: u64, leader: NodeId) -> bool {
    (own.term, own.node) <= (term, leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_half_of_the_voters_are_a_majority() {
        let set = |all: &[NodeId]| all.iter().copied().collect::<BTreeSet<_>>();
        let check = |voters: &[NodeId], confirmed: &[NodeId], expected| {
            assert_eq!(majority(&set(voters), &set(confirmed)), expected);
        };
        check(&[1, 2, 3], &[1], false);
        check(&[1, 2, 3], &[1, 3], true);
        check(&[1, 2, 3, 4], &[1, 2], false);
        check(&[1, 2, 3], &[1, 7, 8], false);
        check(&[1], &[1], true);
    }

    #[test]
    fn who_has_voted_for_somebody_later_does_not_confirm() {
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
