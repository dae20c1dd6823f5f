//! Who belongs to the cluster: joining by token, removing, handing leadership over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use tokio::time::Instant;
use tonic::Status;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1 as proto;

use super::core::Core;
use super::maintenance::CAUGHT_UP;
use super::network::in_time;
use super::status::answered_within;
use super::types::{NodeId, Peer};
use super::wire::{self, Wish};
use super::{PAUSE, Raft};
use crate::consensus::AgreementError;
use crate::model::command::{RemoveMember, UseToken};
use crate::model::{Command, Member, Proposal, TokenPurpose};

/// How long a change of the membership may take: two entries to a quorum.
const CHANGE_LIMIT: Duration = Duration::from_secs(10);
/// Between two looks whether another change has ended.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// How long a removal waits for the voters that it leaves: a new leader hears within a heartbeat how much they hold.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(1);
/// How long a handover may take: the target's log is nearly complete, so one election.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(5);
/// How long a planned stop waits for it.
const STOP_HAND_OVER_LIMIT: Duration = Duration::from_secs(2);
/// A voter that has been silent for longer cannot take over.
pub(super) const HEIR_HEARD_WITHIN: Duration = Duration::from_secs(2);

/// What a controller answers that led until now.
const DEPOSED: &str = "this controller is no longer the leader; try again";

/// A change of the members was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    /// Nobody has this id or name.
    #[error("there is no member {name}; current members: {known}")]
    NotFound {
        /// What was asked for.
        name: String,
        /// The members' names.
        known: String,
    },
    /// It would leave the cluster without a quorum, or is not possible now.
    #[error("{0}")]
    Refused(String),
    /// No leader could be asked, or it did not answer.
    #[error(transparent)]
    Agreement(#[from] AgreementError),
}

impl Raft {
    /// Removes a member, by id or name. Refused where the rest would have no quorum.
    pub async fn remove_member(&self, member: &str) -> Result<NodeId, MembersError> {
        let node = self.find_member(member)?;
        self.wish(Wish::Remove(node)).await?;
        Ok(node)
    }

    /// Hands leadership to a member, by id or name (`None`: the voter that is furthest along), and waits until it leads. Answers its name.
    pub async fn transfer_leadership(&self, member: Option<&str>) -> Result<String, MembersError> {
        let to = member.map(|member| self.find_member(member)).transpose()?;
        let deadline = Instant::now() + HAND_OVER_LIMIT;
        let before = self.find_leader(deadline).await?;
        if to == Some(before) {
            return Ok(self.name_of(before));
        }
        self.wish(Wish::HandOver(to)).await?;
        let is_done = |leader: Option<NodeId>| {
            leader.is_some() && leader != Some(before) && (to.is_none() || leader == to)
        };
        let mut leadership = self.leadership();
        let led =
            tokio::time::timeout_at(deadline, leadership.wait_for(|now| is_done(now.leader))).await;
        match led {
            Ok(Ok(now)) => Ok(self.name_of(now.leader.unwrap_or(before))),
            _ => Err(MembersError::Refused(
                "the leadership transfer timed out; see `maille members`".into(),
            )),
        }
    }

    fn find_member(&self, name: &str) -> Result<NodeId, MembersError> {
        let members = self.members();
        let is_meant = |id: NodeId, called: &str| called == name || id.to_string() == name;
        let found = members
            .iter()
            .find(|status| is_meant(status.id, &status.member.name));
        // Or out of the membership and still described, by a removal that was cut short: asking again finishes it.
        let left = || {
            let state = self.0.state.borrow();
            let mut described = state.members().values();
            described
                .find(|member| is_meant(member.id, &member.name))
                .map(|member| member.id)
        };
        found.map(|status| status.id).or_else(left).ok_or_else(|| {
            let known: Vec<_> = members
                .iter()
                .map(|status| status.member.name.as_str())
                .collect();
            MembersError::NotFound {
                name: name.to_owned(),
                known: known.join(", "),
            }
        })
    }

    /// Has the leader fulfil a wish.
    pub(super) async fn wish(&self, wish: Wish) -> Result<(), MembersError> {
        let core = self.require_core()?;
        let leader = self.find_leader(Instant::now() + CHANGE_LIMIT).await?;
        if leader == core.node {
            return self.fulfil(&core, wish).await;
        }
        let Some((mut client, envelope)) = self.within(|| core.call(leader)) else {
            return Err(MembersError::Refused(
                "the leader is no longer a member; try again".into(),
            ));
        };
        let request = proto::RaftMessage {
            envelope: Some(envelope),
            payload: wire::encode_wish(wish),
        };
        match in_time(CHANGE_LIMIT, client.transfer_leader(request)).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                Err(MembersError::Refused(status.message().to_owned()))
            }
            Err(status) => Err(AgreementError::Unknown(format!(
                "the request to the leader failed: {}",
                status.message()
            ))
            .into()),
        }
    }

    /// Fulfils a wish: as the leader, unless it is to lead.
    pub(super) async fn fulfil(&self, core: &Arc<Core>, wish: Wish) -> Result<(), MembersError> {
        if wish != Wish::Lead && !core.engine.is_leader() {
            return Err(MembersError::Refused(DEPOSED.into()));
        }
        match wish {
            Wish::HandOver(to) => self.begin_hand_over(core, to).await,
            Wish::Remove(node) => self.remove(core, node).await,
            Wish::Lead if self.has_room() => Ok(()),
            Wish::Lead => Err(MembersError::Refused(
                "this controller's disk is nearly full".into(),
            )),
        }
    }

    pub(super) async fn begin_hand_over(
        &self,
        core: &Core,
        to: Option<NodeId>,
    ) -> Result<(), MembersError> {
        let voters: BTreeSet<NodeId> = core.membership().voter_ids().collect();
        let to = match to {
            Some(to) => to,
            None => furthest(core, &voters)
                .ok_or_else(|| MembersError::Refused("no other voter is reachable".into()))?,
        };
        if !voters.contains(&to) {
            let text = format!(
                "{} is not a voter, so it cannot become the leader",
                self.name_of(to)
            );
            return Err(MembersError::Refused(text));
        }
        // It has come to lead since it was asked for. openraft would have it write nothing any more, and wait for itself.
        if to == core.node {
            return Ok(());
        }
        // Nobody would lead until the others have elected one of them.
        if !answered_within(&core.metrics(), to, HEIR_HEARD_WITHIN) {
            let text = format!(
                "{} is unreachable, so it cannot become the leader",
                self.name_of(to)
            );
            return Err(MembersError::Refused(text));
        }
        let asked = core.engine.trigger().transfer_leader(to).await;
        asked.map_err(|fatal| MembersError::Refused(fatal.to_string()))
    }

    pub(super) async fn remove(&self, core: &Core, node: NodeId) -> Result<(), MembersError> {
        let _alone = self.0.removing.lock().await;
        let members = self.members();
        let rest: BTreeSet<NodeId> = members
            .iter()
            .filter(|status| status.is_voter && status.id != node)
            .map(|status| status.id)
            .collect();
        let reachable = self.present(core, &rest).await;
        if reachable * 2 <= rest.len() {
            let text = format!(
                "cannot remove {}: the remaining voters would have no quorum (voters: {}, \
                 reachable: {reachable}); restart the unreachable controllers or join new ones \
                 first",
                self.name_of(node),
                rest.len()
            );
            return Err(MembersError::Refused(text));
        }
        // By the newest membership, agreed on or not: the change is made to that.
        let is_voter = core.membership().voter_ids().any(|id| id == node);
        if is_voter {
            self.await_caught_up(core, node).await?;
        }
        let change = match is_voter {
            true => ChangeMembers::RemoveVoters(BTreeSet::from([node])),
            false => ChangeMembers::RemoveNodes(BTreeSet::from([node])),
        };
        if members.iter().any(|status| status.id == node) {
            change_membership(core, change, false).await?;
        }
        let forget = self.internal(Command::RemoveMember(RemoveMember { id: node }));
        // Whether it was there is of no interest: it is gone.
        self.propose(forget).await?;
        Ok(())
    }

    /// Waits until most of the voters that `node` leaves have caught up: from the moment that its removal is proposed, writes wait for them.
    async fn await_caught_up(&self, core: &Core, node: NodeId) -> Result<(), MembersError> {
        let deadline = Instant::now() + CATCH_UP_LIMIT;
        loop {
            // Only who leads knows how far the others are.
            if !core.engine.is_leader() {
                return Err(MembersError::Refused(DEPOSED.into()));
            }
            let members = self.members().into_iter();
            let rest = members.filter(|status| status.is_voter && status.id != node);
            let (ready, behind): (Vec<_>, Vec<_>) =
                rest.partition(|status| status.is_reachable && status.lag <= CAUGHT_UP);
            if ready.len() > behind.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let behind: Vec<_> = behind.iter().map(|one| self.name_of(one.id)).collect();
                let text = format!(
                    "removing {} would block all writes until {} has caught up; try again once `maille members` shows no lag for it",
                    self.name_of(node),
                    behind.join(" or ")
                );
                return Err(MembersError::Refused(text));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Before a planned stop: hands leadership over where this controller leads.
    pub(super) async fn hand_over_before_stopping(&self) {
        let Some(core) = self.core() else { return };
        if !core.engine.is_leader() {
            return;
        }
        if let Err(error) = self.begin_hand_over(&core, None).await {
            tracing::info!(%error, "shutting down without transferring leadership");
            return;
        }
        let mut leadership = self.leadership();
        let led = leadership.wait_for(|now| now.leader.is_some() && !now.is_leader);
        if tokio::time::timeout(STOP_HAND_OVER_LIMIT, led)
            .await
            .is_err()
        {
            tracing::warn!(
                "the leadership transfer timed out; the other controllers will elect a leader"
            );
        }
    }

    /// Takes a controller in: as a learner now, as a voter once it has caught up. Repeating it is safe. `pass_on`: asks the leader where
    /// this controller does not lead.
    pub(super) async fn take_in(
        &self,
        core: &Arc<Core>,
        join: proto::JoinRequest,
        pass_on: bool,
    ) -> Result<proto::join_response::Answer, Status> {
        if !core.engine.is_leader() {
            return match pass_on {
                true => self.pass_on(core, join).await,
                false => Ok(proto::join_response::Answer::NotLeader(
                    proto::NotLeader::default(),
                )),
            };
        }
        let known = core
            .peers()
            .into_iter()
            .find(|(_, peer)| peer.directory == join.directory);
        if let Some((node, _)) = known {
            return Ok(proto::join_response::Answer::Joined(proto::Joined { node }));
        }
        if join.token.is_empty() {
            self.check_named(&join)?;
            self.check_level(&join)?;
        } else {
            // These checks come first, so that a rejected controller keeps its token.
            self.check_name_is_free(core, &join).await?;
            self.check_level(&join)?;
            self.pay(&join).await?;
        }
        self.remove_namesake(core, &join).await?;
        // A join that was cut short goes on under the id that it was given.
        let node = match self.described_as(&join.directory) {
            Some(node) => node,
            None => {
                let blank = core.engine.write_blank().await;
                // The index of an entry of its own is an id that nobody else gets, ever.
                blank
                    .map_err(|error| Status::unavailable(error.to_string()))?
                    .log_id
                    .index
            }
        };
        let described = self
            .propose(self.internal(Command::PutMember(described(&join, node))))
            .await;
        let described = described.map_err(|error| Status::unavailable(error.to_string()))?;
        if let Some(refusal) = described.refusal {
            return Err(match self.described_as(&join.directory) {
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

    /// Under which id the cluster knows who has this data directory, whether it is taken in by now or not.
    fn described_as(&self, directory: &str) -> Option<NodeId> {
        let state = self.0.state.borrow();
        let mut members = state.members().values();
        members
            .find(|member| member.directory == directory)
            .map(|member| member.id)
    }

    async fn pass_on(
        &self,
        core: &Core,
        join: proto::JoinRequest,
    ) -> Result<proto::join_response::Answer, Status> {
        let nobody = proto::join_response::Answer::NotLeader(proto::NotLeader::default());
        let Some(leader) = core
            .metrics()
            .current_leader
            .filter(|leader| *leader != core.node)
        else {
            return Ok(nobody);
        };
        let Some((mut client, _)) = self.within(|| core.call(leader)) else {
            return Ok(nobody);
        };
        let joined = in_time(CHANGE_LIMIT, client.join(join)).await?;
        Ok(joined.answer.unwrap_or(nobody))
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

    /// Uses the newcomer's token up.
    async fn pay(&self, join: &proto::JoinRequest) -> Result<(), Status> {
        let token: JoinToken = join
            .token
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let user = format!("{} {}", join.name, join.directory);
        let is_paid = || -> Result<bool, Status> {
            let state = self.0.state.borrow();
            let known = state.shown_token(&token, TokenPurpose::Controller);
            let known = known.map_err(|unfit| Status::permission_denied(unfit.to_string()))?;
            Ok(known.used_at != 0 && known.used_by == user)
        };
        if is_paid()? {
            return Ok(());
        }
        let spend = Command::UseToken(UseToken {
            id: token.id.clone(),
            used_by: user.clone(),
        });
        let spent = self.propose(self.internal(spend)).await;
        let spent = spent.map_err(|error| Status::unavailable(error.to_string()))?;
        match spent.refusal {
            // An earlier call of its own came through meanwhile.
            Some(_) if is_paid()? => Ok(()),
            Some(refusal) => Err(Status::permission_denied(refusal.message)),
            None => Ok(()),
        }
    }

    /// A proposal of this controller's own.
    pub(super) fn internal(&self, command: Command) -> Proposal {
        Proposal {
            author: format!("controller {}", self.0.settings.name),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        }
    }
}

fn described(join: &proto::JoinRequest, node: NodeId) -> Member {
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

/// The other voter whose log is the longest, of those that answer.
fn furthest(core: &Core, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let metrics = core.metrics();
    let answers = |id: &NodeId| answered_within(&metrics, *id, HEIR_HEARD_WITHIN);
    let replication = metrics.replication.as_ref()?;
    let others = replication
        .iter()
        .filter(|(id, _)| voters.contains(id) && **id != core.node && answers(id));
    others
        .max_by_key(|(_, matched)| **matched)
        .map(|(id, _)| *id)
}

/// Changes the membership; waits while another change is under way.
pub(super) async fn change_membership(
    core: &Core,
    change: ChangeMembers<NodeId, Peer>,
    retain: bool,
) -> Result<(), MembersError> {
    let deadline = Instant::now() + CHANGE_LIMIT;
    let mut pause = PAUSE;
    loop {
        let changing = core.engine.change_membership(change.clone(), retain);
        let error = match tokio::time::timeout_at(deadline, changing).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => {
                return Err(
                    AgreementError::Unknown("timed out waiting for a quorum".into()).into(),
                );
            }
        };
        // A precondition fails if another change comes between the two steps of joint consensus.
        // The leader's own `finish_change` can be that change. Every change is safe to repeat.
        let is_busy = matches!(
            error.api_error(),
            Some(
                ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))
                    | ClientWriteError::PreconditionFailed(_)
            )
        );
        if !is_busy || Instant::now() + pause >= deadline {
            let text = match error.api_error() {
                Some(ClientWriteError::ForwardToLeader(_)) => DEPOSED.to_owned(),
                _ if is_busy => "an earlier membership change is not committed yet; run `maille members` to see which members are unreachable".to_owned(),
                _ => error.to_string(),
            };
            return Err(MembersError::Refused(text));
        }
        tokio::time::sleep(pause).await;
        // Without a quorum it is under way for long, and openraft logs each refusal.
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}
