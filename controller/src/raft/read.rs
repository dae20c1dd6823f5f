//! Reading as new as asked for: by the leader's lease, by a quorum, or whatever is here.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::check_quorum::{NO_MAJORITY, own_vote};
use super::core::Core;
use super::network::in_time;
use super::propose::Refused;
use super::types::NodeId;
use super::{PAUSE, Raft};
use crate::consensus::AgreementError;
use crate::model::State;

/// How long a read may take, an election included.
const READ_LIMIT: Duration = Duration::from_secs(5);
/// What is said where this controller leads, as far as it knows, and its own Raft waits for a disk that may never answer.
const STUCK: &str = "Raft is stalled on this controller; check its disk, and use another controller in the meantime";

/// How new an answer must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// At least as new as every write that was answered before, by the leader's lease: clocks must run at about the same speed, and a leader
    /// whose process stood still may give one last answer of before.
    Default,
    /// The same without those conditions: a majority has confirmed the leader after the question.
    Consistent,
    /// Whatever this controller has applied.
    Stale,
}

/// A state and how old it may be.
#[derive(Debug, Clone)]
pub struct Read {
    /// The state.
    pub state: Arc<State>,
    /// How long ago this controller last heard of a leader; zero where the answer is confirmed.
    pub age: Duration,
}

impl Raft {
    /// Reads the state.
    pub async fn read(&self, consistency: Consistency) -> Result<Read, AgreementError> {
        if consistency == Consistency::Stale {
            return Ok(Read {
                state: self.0.state.borrow().clone(),
                age: self.silence(),
            });
        }
        let core = self.require_core()?;
        let deadline = Instant::now() + READ_LIMIT;
        let by_quorum = consistency == Consistency::Consistent;
        loop {
            let leader = self.find_leader(deadline).await?;
            let index = match leader == core.node {
                true => {
                    let asked = self.read_index(&core, by_quorum);
                    // Not until the deadline: whoever finds no majority is to say that, however late the last attempt began.
                    let answer = tokio::time::timeout(READ_LIMIT, asked).await;
                    answer.unwrap_or_else(|_| Err(Refused::Unavailable(STUCK.into())))
                }
                false => self.ask_index(&core, leader, by_quorum, deadline).await,
            };
            match index {
                Ok(index) => return self.wait_applied(index, deadline).await,
                Err(refused) if Instant::now() + PAUSE >= deadline => return Err(refused.into()),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Checks that this controller has loaded its state, so that an empty state is not mistaken for
    /// an empty mesh.
    ///
    /// # Errors
    /// The controller is still starting, or knows of no committed write.
    pub fn require_data(&self) -> Result<(), AgreementError> {
        if self.core().is_some() && !self.0.state.borrow().cluster_id().is_empty() {
            return Ok(());
        }
        Err(AgreementError::Unavailable(
            "this controller has no data yet: it is starting, or is waiting for a leader; use \
             another controller, or start a majority of them"
                .into(),
        ))
    }

    /// Waits until this controller has applied the entry.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<Read, AgreementError> {
        let mut states = self.state();
        let found = tokio::time::timeout_at(
            deadline,
            states.wait_for(|state| state.log_index() >= index),
        )
        .await;
        match found {
            Ok(Ok(state)) => Ok(Read {
                state: state.clone(),
                age: Duration::ZERO,
            }),
            _ => Err(AgreementError::Unavailable(format!(
                "this controller is lagging: it did not apply entry {index} in time; use another controller, or a `stale` read"
            ))),
        }
    }

    async fn ask_index(
        &self,
        core: &Core,
        leader: NodeId,
        quorum: bool,
        deadline: Instant,
    ) -> Result<u64, Refused> {
        let Some((mut client, envelope)) = self.within(|| core.call(leader)) else {
            return Err(Refused::NotLeader);
        };
        let request = proto::ReadIndexRequest {
            envelope: Some(envelope),
            quorum,
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = in_time(left, client.read_index(request)).await;
        let answer = answer.map_err(|status| {
            Refused::Unavailable(format!(
                "the request to the leader failed: {}",
                status.message()
            ))
        })?;
        match answer.answer {
            Some(proto::read_index_response::Answer::LogIndex(index)) => Ok(index),
            _ => Err(Refused::NotLeader),
        }
    }

    /// How long ago this controller last heard of a leader, or as one of a majority.
    pub fn silence(&self) -> Duration {
        let Some(core) = self.core() else {
            return Duration::ZERO;
        };
        super::status::silence(&core)
    }

    /// On the leader: what must be applied before a read is as new as asked for.
    pub(super) async fn read_index(&self, core: &Core, quorum: bool) -> Result<u64, Refused> {
        if !quorum {
            return linearized(core, ReadPolicy::LeaseRead).await;
        }
        let vote = own_vote(core).await?;
        // Which of the two answers is a matter of time only: that no other leads is asked for below.
        let index = match linearized(core, ReadPolicy::LeaseRead).await {
            Err(Refused::Unavailable(_)) => linearized(core, ReadPolicy::ReadIndex).await?,
            answer => answer?,
        };
        self.confirm(core, vote).await?;
        Ok(index)
    }
}

async fn linearized(core: &Core, policy: ReadPolicy) -> Result<u64, Refused> {
    match core.engine.get_read_linearizer(policy).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
            Err(Refused::NotLeader)
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(Refused::Unavailable(NO_MAJORITY.into()))
        }
        Err(RaftError::Fatal(fatal)) => Err(Refused::Unavailable(fatal.to_string())),
    }
}
