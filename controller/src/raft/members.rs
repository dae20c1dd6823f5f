//! Membership changes: joining by token, removing members and transferring leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use tokio::time::Instant;
use tonic::Status;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1 as proto;

use super::core::RaftNode;
use super::maintenance::MAX_PROMOTION_LAG;
use super::network::with_timeout;
use super::status::acked_within;
use super::types::{NodeId, Peer};
use super::wire::{self, LeaderRequest};
use super::{RETRY_DELAY, Raft};
use crate::backoff::ExponentialBackoff;
use crate::consensus::ConsensusError;
use crate::model::command::{RemoveMember, UseToken};
use crate::model::{Command, Member, Proposal, TokenPurpose};

/// Timeout for a membership change, which commits two entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest delay between retries while another change is in progress.
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// How long a removal waits for the remaining voters to catch up. A new leader learns their
/// progress within a heartbeat.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The target's log is nearly complete, so a leader transfer takes about one election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the leader transfer during a graceful shutdown.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A voter that has been unresponsive for longer cannot be the target of a transfer.
pub(super) const MAX_TARGET_SILENCE: Duration = Duration::from_secs(2);

/// The error message of a controller that has just lost leadership.
const NO_LONGER_LEADER: &str = "this controller is no longer the leader; try again";

/// An error changing the membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// No member has this ID or name.
    #[error("there is no member {name}; current members: {known}")]
    NotFound {
        /// The requested ID or name.
        name: String,
        /// The names of the current members.
        known: String,
    },
    /// The change would leave the cluster without a quorum, or is not possible right now.
    #[error("{0}")]
    Rejected(String),
    /// There is no leader, or it did not respond.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
}

impl Raft {
    /// Removes a member by ID or name. Fails if the remaining voters would have no quorum.
    pub async fn remove_member(&self, member: &str) -> Result<NodeId, MembershipError> {
        let node = self.find_member(member)?;
        self.send_to_leader(LeaderRequest::Remove(node)).await?;
        Ok(node)
    }

    /// Transfers leadership to a member, by ID or name, or to the most up-to-date voter if `None`.
    /// Waits for the transfer and returns the new leader's name.
    pub async fn transfer_leadership(
        &self,
        member: Option<&str>,
    ) -> Result<String, MembershipError> {
        let to = member.map(|member| self.find_member(member)).transpose()?;
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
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

    fn find_member(&self, name: &str) -> Result<NodeId, MembershipError> {
        let members = self.members();
        let is_match =
            |id: NodeId, member_name: &str| member_name == name || id.to_string() == name;
        let found = members
            .iter()
            .find(|status| is_match(status.id, &status.member.name));
        // An interrupted removal can leave a record outside the membership. Retrying completes it.
        let find_orphan = || {
            let state = self.0.state.borrow();
            let mut records = state.members().values();
            records
                .find(|member| is_match(member.id, &member.name))
                .map(|member| member.id)
        };
        found
            .map(|status| status.id)
            .or_else(find_orphan)
            .ok_or_else(|| {
                let known: Vec<_> = members
                    .iter()
                    .map(|status| status.member.name.as_str())
                    .collect();
                MembershipError::NotFound {
                    name: name.to_owned(),
                    known: known.join(", "),
                }
            })
    }

    /// Executes `op` on the leader, forwarding it if necessary.
    pub(super) async fn send_to_leader(&self, op: LeaderRequest) -> Result<(), MembershipError> {
        let core = self.require_core()?;
        let leader = self
            .wait_for_leader(Instant::now() + CHANGE_TIMEOUT)
            .await?;
        if leader == core.node {
            return self.handle_leader_request(&core, op).await;
        }
        let Some((mut client, envelope)) = self.in_runtime(|| core.client_for(leader)) else {
            return Err(MembershipError::Rejected(
                "the leader is no longer a member; try again".into(),
            ));
        };
        let request = proto::RaftMessage {
            envelope: Some(envelope),
            payload: wire::encode_leader_request(op),
        };
        match with_timeout(CHANGE_TIMEOUT, client.transfer_leader(request)).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                Err(MembershipError::Rejected(status.message().to_owned()))
            }
            Err(status) => Err(ConsensusError::Unknown(format!(
                "the request to the leader failed: {}",
                status.message()
            ))
            .into()),
        }
    }

    /// Executes a request. All but `LeaderRequest::CanLead` require this controller to be the
    /// leader.
    pub(super) async fn handle_leader_request(
        &self,
        core: &Arc<RaftNode>,
        op: LeaderRequest,
    ) -> Result<(), MembershipError> {
        if op != LeaderRequest::CanLead && !core.engine.is_leader() {
            return Err(MembershipError::Rejected(NO_LONGER_LEADER.into()));
        }
        match op {
            LeaderRequest::Transfer(to) => self.start_leader_transfer(core, to).await,
            LeaderRequest::Remove(node) => self.remove(core, node).await,
            LeaderRequest::CanLead if self.has_disk_space() => Ok(()),
            LeaderRequest::CanLead => Err(MembershipError::Rejected(
                "this controller's disk is nearly full".into(),
            )),
        }
    }

    pub(super) async fn start_leader_transfer(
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
        if !acked_within(&core.metrics(), to, MAX_TARGET_SILENCE) {
            let text = format!(
                "{} is unreachable, so it cannot become the leader",
                self.name_of(to)
            );
            return Err(MembershipError::Rejected(text));
        }
        let result = core.engine.trigger().transfer_leader(to).await;
        result.map_err(|fatal| MembershipError::Rejected(fatal.to_string()))
    }

    pub(super) async fn remove(
        &self,
        core: &RaftNode,
        node: NodeId,
    ) -> Result<(), MembershipError> {
        let _guard = self.0.removal_lock.lock().await;
        let members = self.members();
        let remaining: BTreeSet<NodeId> = members
            .iter()
            .filter(|status| status.is_voter && status.id != node)
            .map(|status| status.id)
            .collect();
        let reachable = self.count_reachable(core, &remaining).await;
        if reachable * 2 <= remaining.len() {
            let text = format!(
                "cannot remove {}: the remaining voters would have no quorum (voters: {}, \
                 reachable: {reachable}); restart the unreachable controllers or join new ones \
                 first",
                self.name_of(node),
                remaining.len()
            );
            return Err(MembershipError::Rejected(text));
        }
        // Use the latest membership, committed or not, because the change applies to it.
        let is_voter = core.membership().voter_ids().any(|id| id == node);
        if is_voter {
            self.wait_for_catch_up(core, node).await?;
        }
        let change = match is_voter {
            true => ChangeMembers::RemoveVoters(BTreeSet::from([node])),
            false => ChangeMembers::RemoveNodes(BTreeSet::from([node])),
        };
        if members.iter().any(|status| status.id == node) {
            change_membership(core, change, false).await?;
        }
        let proposal = self.internal_proposal(Command::RemoveMember(RemoveMember { id: node }));
        // Ignore the result: the record is gone either way.
        self.propose(proposal).await?;
        Ok(())
    }

    /// Waits until a majority of the voters other than `node` have caught up. Writes depend on them
    /// as soon as the removal is proposed.
    async fn wait_for_catch_up(
        &self,
        core: &RaftNode,
        node: NodeId,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            // Only the leader knows the replication progress.
            if !core.engine.is_leader() {
                return Err(MembershipError::Rejected(NO_LONGER_LEADER.into()));
            }
            let members = self.members().into_iter();
            let remaining = members.filter(|status| status.is_voter && status.id != node);
            let (ready, lagging): (Vec<_>, Vec<_>) = remaining
                .partition(|status| status.is_reachable && status.lag <= MAX_PROMOTION_LAG);
            if ready.len() > lagging.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let lagging: Vec<_> = lagging
                    .iter()
                    .map(|status| self.name_of(status.id))
                    .collect();
                let text = format!(
                    "removing {} would block all writes until {} has caught up; try again once `maille members` shows no lag for it",
                    self.name_of(node),
                    lagging.join(" or ")
                );
                return Err(MembershipError::Rejected(text));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Transfers leadership before a graceful shutdown, if this controller is the leader.
    pub(super) async fn transfer_before_shutdown(&self) {
        let Some(core) = self.core() else { return };
        if !core.engine.is_leader() {
            return;
        }
        if let Err(error) = self.start_leader_transfer(&core, None).await {
            tracing::info!(%error, "shutting down without transferring leadership");
            return;
        }
        let mut leadership = self.leadership();
        let transferred =
            leadership.wait_for(|current| current.leader.is_some() && !current.is_leader);
        if tokio::time::timeout(SHUTDOWN_TRANSFER_TIMEOUT, transferred)
            .await
            .is_err()
        {
            tracing::warn!(
                "the leadership transfer timed out; the other controllers will elect a leader"
            );
        }
    }

    /// Adds a controller as a learner, to be promoted once it has caught up. Idempotent. If
    /// `forward` is set, a follower forwards the request to the leader.
    pub(super) async fn handle_join(
        &self,
        core: &Arc<RaftNode>,
        join: proto::JoinRequest,
        forward: bool,
    ) -> Result<proto::join_response::Answer, Status> {
        if !core.engine.is_leader() {
            return match forward {
                true => self.forward_join(core, join).await,
                false => Ok(proto::join_response::Answer::NotLeader(
                    proto::NotLeader::default(),
                )),
            };
        }
        let existing = core
            .peers()
            .into_iter()
            .find(|(_, peer)| peer.directory == join.directory);
        if let Some((node, _)) = existing {
            return Ok(proto::join_response::Answer::Joined(proto::Joined { node }));
        }
        if join.token.is_empty() {
            self.check_listed(&join)?;
            self.check_level(&join)?;
        } else {
            // These checks come first, so that a rejected controller keeps its token.
            self.check_name_is_free(core, &join).await?;
            self.check_level(&join)?;
            self.redeem_token(&join).await?;
        }
        self.remove_replaced_member(core, &join).await?;
        // An interrupted join resumes with the ID that it was assigned.
        let node = match self.node_id_for_directory(&join.directory) {
            Some(node) => node,
            None => {
                let blank = core.engine.write_blank().await;
                // The index of a dedicated entry is an ID that is never reused.
                blank
                    .map_err(|error| Status::unavailable(error.to_string()))?
                    .log_id
                    .index
            }
        };
        let applied = self
            .propose(self.internal_proposal(Command::PutMember(member_record(&join, node))))
            .await;
        let applied = applied.map_err(|error| Status::unavailable(error.to_string()))?;
        if let Some(refusal) = applied.rejection {
            return Err(match self.node_id_for_directory(&join.directory) {
                Some(_) => Status::unavailable(
                    "an earlier join request of this controller has succeeded in the meantime",
                ),
                None => Status::already_exists(refusal.message),
            });
        }
        let peer = Peer {
            directory: join.directory.clone(),
            address: join.peer_address.clone(),
        };
        let learner = ChangeMembers::AddNodes(BTreeMap::from([(node, peer)]));
        let added = change_membership(core, learner, true).await;
        added.map_err(|error| Status::unavailable(error.to_string()))?;
        tracing::info!(
            node,
            name = join.name,
            "added a controller as a learner; it becomes a voter once it has caught up"
        );
        Ok(proto::join_response::Answer::Joined(proto::Joined { node }))
    }

    /// Returns the node ID recorded for a data directory, even if its join is incomplete.
    fn node_id_for_directory(&self, directory: &str) -> Option<NodeId> {
        let state = self.0.state.borrow();
        let mut members = state.members().values();
        members
            .find(|member| member.directory == directory)
            .map(|member| member.id)
    }

    async fn forward_join(
        &self,
        core: &RaftNode,
        join: proto::JoinRequest,
    ) -> Result<proto::join_response::Answer, Status> {
        let not_leader = proto::join_response::Answer::NotLeader(proto::NotLeader::default());
        let Some(leader) = core
            .metrics()
            .current_leader
            .filter(|leader| *leader != core.node)
        else {
            return Ok(not_leader);
        };
        let Some((mut client, _)) = self.in_runtime(|| core.client_for(leader)) else {
            return Ok(not_leader);
        };
        let joined = with_timeout(CHANGE_TIMEOUT, client.join(join)).await?;
        Ok(joined.answer.unwrap_or(not_leader))
    }

    /// Rejects a controller that does not support the cluster's feature level.
    fn check_level(&self, join: &proto::JoinRequest) -> Result<(), Status> {
        let level = self.0.state.borrow().mesh().level();
        if !(join.min_level..=join.max_level).contains(&level) {
            return Err(Status::failed_precondition(format!(
                "the cluster is at feature level {level}, but this controller's version {} supports levels {} to {}; install the version that the cluster runs",
                join.version, join.min_level, join.max_level
            )));
        }
        Ok(())
    }

    /// Marks the joining controller's token as used.
    async fn redeem_token(&self, join: &proto::JoinRequest) -> Result<(), Status> {
        let token: JoinToken = join
            .token
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let user = format!("{} {}", join.name, join.directory);
        let is_redeemed = || -> Result<bool, Status> {
            let state = self.0.state.borrow();
            let record = state.lookup_token(&token, TokenPurpose::Controller);
            let record = record.map_err(|error| Status::permission_denied(error.to_string()))?;
            Ok(record.used_at != 0 && record.used_by == user)
        };
        if is_redeemed()? {
            return Ok(());
        }
        let command = Command::UseToken(UseToken {
            id: token.id.clone(),
            used_by: user.clone(),
        });
        let applied = self.propose(self.internal_proposal(command)).await;
        let applied = applied.map_err(|error| Status::unavailable(error.to_string()))?;
        match applied.rejection {
            // An earlier request from the same controller has succeeded in the meantime.
            Some(_) if is_redeemed()? => Ok(()),
            Some(refusal) => Err(Status::permission_denied(refusal.message)),
            None => Ok(()),
        }
    }

    /// Builds a proposal authored by this controller.
    pub(super) fn internal_proposal(&self, command: Command) -> Proposal {
        Proposal {
            author: format!("controller {}", self.0.settings.name),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        }
    }
}

fn member_record(join: &proto::JoinRequest, node: NodeId) -> Member {
    Member {
        id: node,
        name: join.name.clone(),
        directory: join.directory.clone(),
        peer_address: join.peer_address.clone(),
        xds_address: join.xds_address.clone(),
        admin_address: join.admin_address.clone(),
        version: join.version.clone(),
        min_level: join.min_level,
        max_level: join.max_level,
    }
}

/// Returns the responsive voter with the longest log, other than this one.
fn most_up_to_date(core: &RaftNode, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let metrics = core.metrics();
    let is_responsive = |id: &NodeId| acked_within(&metrics, *id, MAX_TARGET_SILENCE);
    let replication = metrics.replication.as_ref()?;
    let others = replication
        .iter()
        .filter(|(id, _)| voters.contains(id) && **id != core.node && is_responsive(id));
    others
        .max_by_key(|(_, matched)| **matched)
        .map(|(id, _)| *id)
}

/// Changes the membership, waiting while another change is in progress.
pub(super) async fn change_membership(
    core: &RaftNode,
    change: ChangeMembers<NodeId, Peer>,
    retain: bool,
) -> Result<(), MembershipError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    // Back off: without a quorum the other change takes long, and openraft logs each rejection.
    let mut backoff = ExponentialBackoff::new(RETRY_DELAY, MAX_BACKOFF);
    loop {
        let changing = core.engine.change_membership(change.clone(), retain);
        let error = match tokio::time::timeout_at(deadline, changing).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => {
                return Err(
                    ConsensusError::Unknown("timed out waiting for a quorum".into()).into(),
                );
            }
        };
        // A precondition fails if another change comes between the two steps of joint consensus.
        // The leader's own `finish_joint_consensus` can be that change. Every change is safe to
        // repeat.
        let is_busy = matches!(
            error.api_error(),
            Some(
                ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))
                    | ClientWriteError::PreconditionFailed(_)
            )
        );
        let delay = backoff.next_delay();
        if !is_busy || Instant::now() + delay >= deadline {
            let text = match error.api_error() {
                Some(ClientWriteError::ForwardToLeader(_)) => NO_LONGER_LEADER.to_owned(),
                _ if is_busy => "an earlier membership change is not committed yet; run `maille members` to see which members are unreachable".to_owned(),
                _ => error.to_string(),
            };
            return Err(MembershipError::Rejected(text));
        }
        tokio::time::sleep(delay).await;
    }
}
