//! The read path: leader-lease reads, quorum-confirmed (linearizable) reads and stale reads.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::core::RaftNode;
use super::leadership::check_quorum::{NO_QUORUM, current_vote};
use super::propose::LeaderError;
use super::transport::network::with_timeout;
use super::types::NodeId;
use super::{RETRY_DELAY, Raft};
use controller_core::consensus::ConsensusError;
use controller_model::State;

/// Timeout for a read, including an election.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The error message of a leader whose Raft engine is blocked on an unresponsive disk.
const STALLED: &str = "Raft is stalled on this controller; check its disk, and use another controller in the meantime";

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Reflects all acknowledged writes, relying on the leader lease. Clocks must run at about the
    /// same rate, and a leader whose process was paused may serve one stale read.
    Default,
    /// Linearizable without those caveats: a quorum confirms the leader after the read starts.
    Consistent,
    /// The locally applied state, however old.
    Stale,
}

/// The result of a read.
#[derive(Debug, Clone)]
pub struct StateRead {
    pub state: Arc<State>,
    /// The time since the last contact with a leader. Zero for a confirmed read.
    pub age: Duration,
}

impl StateRead {
    /// Describes the read for the admin API. `controller` is this controller's name.
    pub fn to_proto(&self, controller: &str) -> proto::ReadState {
        proto::ReadState {
            index: self.state.mesh().index(),
            incarnation: self.state.mesh().incarnation(),
            age_millis: u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX),
            controller: controller.to_owned(),
        }
    }
}

impl Raft {
    /// Reads the state at the given consistency level.
    pub async fn read(&self, consistency: Consistency) -> Result<StateRead, ConsensusError> {
        if consistency == Consistency::Stale {
            return Ok(StateRead {
                state: self.0.state.borrow().clone(),
                age: self.staleness(),
            });
        }
        let core = self.require_core()?;
        let deadline = Instant::now() + READ_TIMEOUT;
        let by_quorum = consistency == Consistency::Consistent;
        loop {
            let leader = self.wait_for_leader(deadline).await?;
            let index = if leader == core.node {
                let request = self.read_index(&core, by_quorum);
                // Not bounded by the deadline, so that even a late attempt can report a missing
                // quorum.
                let result = tokio::time::timeout(READ_TIMEOUT, request).await;
                result.unwrap_or_else(|_| Err(LeaderError::Unavailable(STALLED.into())))
            } else {
                self.request_read_index(&core, leader, by_quorum, deadline)
                    .await
            };
            match index {
                Ok(index) => return self.wait_applied(index, deadline).await,
                Err(error) if Instant::now() + RETRY_DELAY >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Checks that this controller has loaded its state, so that an empty state is not mistaken for
    /// an empty mesh.
    ///
    /// # Errors
    /// The controller is still starting, or knows of no committed write.
    pub fn require_data(&self) -> Result<(), ConsensusError> {
        if self.core().is_some() && !self.0.state.borrow().cluster_id().is_empty() {
            return Ok(());
        }
        Err(ConsensusError::Unavailable(
            "this controller has no data yet: it is starting, or is waiting for a leader; use \
             another controller, or start a majority of them"
                .into(),
        ))
    }

    /// Waits until this controller has applied the entry at `index`. Also waits until a new cluster
    /// is initialized, because it has its feature level only then.
    async fn wait_applied(
        &self,
        index: u64,
        deadline: Instant,
    ) -> Result<StateRead, ConsensusError> {
        let mut states = self.state();
        let result = tokio::time::timeout_at(
            deadline,
            states.wait_for(|state| state.log_index() >= index && !state.cluster_id().is_empty()),
        )
        .await;
        match result {
            Ok(Ok(state)) => Ok(StateRead {
                state: state.clone(),
                age: Duration::ZERO,
            }),
            _ => Err(ConsensusError::Unavailable(format!(
                "this controller is lagging: it did not apply entry {index} in time; use another controller, or a `stale` read"
            ))),
        }
    }

    async fn request_read_index(
        &self,
        core: &RaftNode,
        leader: NodeId,
        quorum: bool,
        deadline: Instant,
    ) -> Result<u64, LeaderError> {
        let Some(mut link) = core.link(leader) else {
            return Err(LeaderError::NotLeader);
        };
        let request = proto::ReadIndexRequest {
            envelope: Some(link.envelope),
            quorum,
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let response = with_timeout(remaining, link.client.read_index(request)).await;
        let response = response.map_err(|status| {
            LeaderError::Unavailable(format!(
                "the request to the leader failed: {}",
                status.message()
            ))
        })?;
        match response.answer {
            Some(proto::read_index_response::Answer::LogIndex(index)) => Ok(index),
            _ => Err(LeaderError::NotLeader),
        }
    }

    /// Returns the time since the last contact with a leader or, on the leader, with a quorum.
    pub fn staleness(&self) -> Duration {
        let Some(core) = self.core() else {
            return Duration::ZERO;
        };
        super::status::time_since_contact(&core)
    }

    /// On the leader, returns the index that must be applied before a read is served.
    pub(super) async fn read_index(
        &self,
        core: &RaftNode,
        quorum: bool,
    ) -> Result<u64, LeaderError> {
        if !quorum {
            return local_read_index(core, ReadPolicy::LeaseRead).await;
        }
        let vote = current_vote(core).await?;
        // The choice of policy affects only latency, because leadership is confirmed below.
        let index = match local_read_index(core, ReadPolicy::LeaseRead).await {
            Err(LeaderError::Unavailable(_)) => {
                local_read_index(core, ReadPolicy::ReadIndex).await?
            }
            result => result?,
        };
        self.confirm_leadership(core, vote).await?;
        Ok(index)
    }
}

async fn local_read_index(core: &RaftNode, policy: ReadPolicy) -> Result<u64, LeaderError> {
    match core.engine.get_read_linearizer(policy).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
            Err(LeaderError::NotLeader)
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            Err(LeaderError::Unavailable(NO_QUORUM.into()))
        }
        Err(RaftError::Fatal(fatal)) => Err(LeaderError::Unavailable(fatal.to_string())),
    }
}
