//! Membership changes: joining by token and removing members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use tokio::time::Instant;
use tonic::Status;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1 as proto;
use xds_api::maille::v1::join_response::Answer;

use crate::core::RaftNode;
use crate::leadership::maintenance::MAX_PROMOTION_LAG;
use crate::transport::network::with_timeout;
use crate::transport::wire::{self, LeaderRequest};
use crate::types::{NodeId, Peer};
use crate::{RETRY_DELAY, Raft};
use controller_core::consensus::ConsensusError;
use controller_model::command::{RemoveMember, UseToken};
use controller_model::{Command, Member, TokenPurpose};
use xds_api::backoff::Backoff;

/// Timeout for a membership change, which commits two entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest delay between retries while another change is in progress.
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// How long a removal waits for the remaining voters to catch up. A new leader learns their
/// progress within a heartbeat.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The error message of a controller that has just lost leadership.
const NO_LONGER_LEADER: &str = "this controller is no longer the leader; try again";

/// An error changing the membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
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

    pub(crate) fn find_member(&self, name: &str) -> Result<NodeId, MembershipError> {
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
    pub(crate) async fn send_to_leader(&self, op: LeaderRequest) -> Result<(), MembershipError> {
        let core = self.require_core()?;
        let leader = self
            .wait_for_leader(Instant::now() + CHANGE_TIMEOUT)
            .await?;
        if leader == core.node {
            return self.handle_leader_request(&core, op).await;
        }
        let Some(mut link) = core.link(leader) else {
            return Err(MembershipError::Rejected(
                "the leader is no longer a member; try again".into(),
            ));
        };
        let request = proto::RaftMessage {
            envelope: Some(link.envelope),
            payload: wire::encode_leader_request(op),
        };
        match with_timeout(CHANGE_TIMEOUT, link.client.transfer_leader(request)).await {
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
    pub(crate) async fn handle_leader_request(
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

    pub async fn remove(&self, core: &RaftNode, node: NodeId) -> Result<(), MembershipError> {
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
        let change = if is_voter {
            ChangeMembers::RemoveVoters(BTreeSet::from([node]))
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([node]))
        };
        if members.iter().any(|status| status.id == node) {
            change_membership(core, change, false).await?;
        }
        let command = Command::RemoveMember(RemoveMember { id: node });
        // Ignore the result: the record is gone either way.
        self.commit(command).await?;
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

    /// Adds a controller as a learner, to be promoted once it has caught up. Idempotent. If
    /// `forward` is set, a follower forwards the request to the leader.
    pub(crate) async fn handle_join(
        &self,
        core: &Arc<RaftNode>,
        join: proto::JoinRequest,
        forward: bool,
    ) -> Result<Answer, Status> {
        if !core.engine.is_leader() {
            if forward {
                return self.forward_join(core, join).await;
            }
            return Ok(Answer::NotLeader(proto::NotLeader::default()));
        }
        let existing = core
            .peers()
            .into_iter()
            .find(|(_, peer)| peer.directory == join.directory);
        if let Some((node, _)) = existing {
            return Ok(Answer::Joined(proto::Joined { node }));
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
        let record = member_record(&join, node);
        let applied = self.commit(Command::PutMember(record)).await?;
        if let Some(rejection) = applied.rejection {
            return Err(match self.node_id_for_directory(&join.directory) {
                Some(_) => Status::unavailable(
                    "an earlier join request of this controller has succeeded in the meantime",
                ),
                None => Status::already_exists(rejection.message),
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
        Ok(Answer::Joined(proto::Joined { node }))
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
    ) -> Result<Answer, Status> {
        let not_leader = Answer::NotLeader(proto::NotLeader::default());
        let leader = core.metrics().current_leader.filter(|id| *id != core.node);
        let Some(mut link) = leader.and_then(|leader| core.link(leader)) else {
            return Ok(not_leader);
        };
        let joined = with_timeout(CHANGE_TIMEOUT, link.client.join(join)).await?;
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
        match self.commit(command).await?.rejection {
            // An earlier request from the same controller has succeeded in the meantime.
            Some(_) if is_redeemed()? => Ok(()),
            Some(rejection) => Err(Status::permission_denied(rejection.message)),
            None => Ok(()),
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

/// Changes the membership, waiting while another change is in progress.
pub(crate) async fn change_membership(
    core: &RaftNode,
    change: ChangeMembers<NodeId, Peer>,
    retain: bool,
) -> Result<(), MembershipError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    // Back off: without a quorum the other change takes long, and openraft logs each rejection.
    let mut backoff = Backoff::new(RETRY_DELAY, MAX_BACKOFF);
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
        // The leader's own `finish_joint_consensus` can be that change. A new leader must first
        // commit an entry. Every change is safe to repeat.
        let is_busy = matches!(
            error.api_error(),
            Some(
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                        | ChangeMembershipError::UncommittedLeaderLog(_)
                ) | ClientWriteError::PreconditionFailed(_)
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
