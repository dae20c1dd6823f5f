//! What the parts above consensus need of it: the agreed state, writes, and who leads.
//!
//! Raft stands behind this trait, so that `identity`, `registration` and `admin` are tested against a state alone.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::{LeaseId, LoadsRequest, LoadsResponse, Preview, Proxy};

use crate::model::{
    ApplyResult, Command, IssuanceRecord, Proposal, Rejection, RejectionCode, State,
};

/// A write or a read did not come through.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusError {
    /// It may or may not have happened. The same `(client, sequence)` can be proposed again.
    #[error("{0}; the write may or may not have been committed")]
    Unknown(String),
    /// It did not happen: there is no leader, no quorum, no room.
    #[error("{0}")]
    Unavailable(String),
}

/// The cluster, as seen from one controller.
pub trait Consensus: fmt::Debug + Send + Sync + 'static {
    /// The state that this controller has applied, as it changes.
    fn state(&self) -> watch::Receiver<Arc<State>>;

    /// Whether this controller leads, as it changes.
    fn leader_watch(&self) -> watch::Receiver<bool>;

    /// Writes, through whichever controller leads. `Ok` where it was agreed on; the answer may still be a refusal.
    fn propose(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>>;

    /// The state, at least as new as everything that was acknowledged to anybody before the call.
    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>>;

    /// Tells the controller that leads which leases were renewed here. Nothing of it is written.
    fn renew_leases(&self, leases: Vec<LeaseId>) -> BoxFuture<'static, Result<(), ConsensusError>>;

    /// Records of certificates from this number on, in order, as many as go at once: also those that the state has forgotten since, as far as they are kept.
    fn issuance_records(
        &self,
        _from: u64,
    ) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, ConsensusError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// What only the controller that leads may write: nobody passes it on.
pub trait LeaderConsensus: Consensus {
    /// The term in which this controller leads, while it does.
    fn term(&self) -> watch::Receiver<Option<u64>>;

    /// Writes as the leader, or not at all.
    fn propose_as_leader(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>>;
}

/// Takes renewals that other controllers passed on to this one, while it leads.
pub trait LeaseSink: fmt::Debug + Send + Sync + 'static {
    /// Renews what is known and gives back the rest.
    fn renew(&self, leases: &[LeaseId]) -> Vec<LeaseId>;
}

/// Answers other controllers' question which xDS clients are here.
pub trait LocalClients: fmt::Debug + Send + Sync + 'static {
    /// Every client that has a stream at this controller.
    fn proxies(&self) -> Vec<Proxy>;

    /// How many streams there are.
    fn streams(&self) -> usize;

    /// Whether clients can come here: before this controller was ready once, none is led to it.
    fn is_serving(&self) -> bool;

    /// What a command would send to them, tried on a state of at least this mesh index.
    fn preview(&self, command: Command, index: u64) -> BoxFuture<'static, Result<Preview, Status>>;

    /// What they have reported of their calls.
    fn loads(&self, request: &LoadsRequest) -> Result<LoadsResponse, Status>;
}

/// What each of the other controllers answers, by its name.
pub type PeerResponses<T> = Vec<(String, Result<T, Status>)>;

/// The other controllers, for what is not in the log.
pub trait PeerQueries: fmt::Debug + Send + Sync + 'static {
    /// Every client that has a stream at another controller, by the controllers' names; those that do not answer within a second say why.
    fn proxies(&self) -> BoxFuture<'static, PeerResponses<Vec<Proxy>>>;

    /// How many streams each of them has that takes clients and answers within a second.
    fn streams(&self) -> BoxFuture<'static, Vec<u64>>;

    /// What a command would send to the clients of every other controller, by the controllers' names.
    fn preview(&self, command: Command, index: u64) -> BoxFuture<'static, PeerResponses<Preview>>;

    /// What clients have reported of their calls to every other controller, by the controllers' names.
    fn loads(&self, request: LoadsRequest) -> BoxFuture<'static, PeerResponses<LoadsResponse>>;
}

impl From<ConsensusError> for Status {
    fn from(error: ConsensusError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// A refusal as callers over gRPC see it.
pub fn rejection_status(rejection: &Rejection) -> Status {
    let text = rejection.message.clone();
    match rejection.code() {
        RejectionCode::Invalid | RejectionCode::BrokenReferences => Status::invalid_argument(text),
        RejectionCode::NotFound => Status::not_found(text),
        RejectionCode::Conflict
        | RejectionCode::TokenUsed
        | RejectionCode::TokenExpired
        | RejectionCode::Superseded => Status::failed_precondition(text),
        RejectionCode::Revoked => Status::permission_denied(text),
        RejectionCode::Exhausted => Status::resource_exhausted(text),
        RejectionCode::OutOfSequence => Status::aborted(text),
    }
}

#[cfg(test)]
pub(crate) mod alone {
    //! A cluster of one that agrees with itself at once.

    use std::sync::Mutex;

    use super::*;
    use crate::model::Command;
    use crate::model::command::Initialize;

    /// Applies every proposal under a lock.
    #[derive(Debug)]
    pub(crate) struct FakeConsensus {
        state: watch::Sender<Arc<State>>,
        is_leader: watch::Sender<bool>,
        term: watch::Sender<Option<u64>>,
        log_index: Mutex<u64>,
        /// When set, what `propose` answers instead.
        failure: Mutex<Option<ConsensusError>>,
        /// Every entry that was written.
        writes: Mutex<Vec<Proposal>>,
        renewed: Mutex<Vec<LeaseId>>,
        issued: Mutex<Vec<IssuanceRecord>>,
    }

    impl FakeConsensus {
        /// An initialized cluster of the trust domain `mesh.local`.
        pub(crate) fn new() -> Arc<Self> {
            let fake = Self {
                state: watch::Sender::new(Arc::default()),
                is_leader: watch::Sender::new(true),
                term: watch::Sender::new(Some(1)),
                log_index: Mutex::new(0),
                failure: Mutex::new(None),
                writes: Mutex::new(Vec::new()),
                renewed: Mutex::new(Vec::new()),
                issued: Mutex::new(Vec::new()),
            };
            fake.write(Command::Initialize(Initialize {
                cluster_id: "0c6a3a3e-6b0c-4b8f-9a54-000000000001".to_owned(),
                trust_domain: "mesh.local".to_owned(),
                incarnation: 1,
            }));
            Arc::new(fake)
        }

        /// Has a command applied now, which must not be refused.
        pub(crate) fn write(&self, command: Command) {
            let proposal = Proposal {
                author: "test".to_owned(),
                client: String::new(),
                sequence: 0,
                time_millis: now_millis(),
                command,
            };
            self.apply(&proposal).into_result().expect("it is accepted");
        }

        pub(crate) fn apply(&self, proposal: &Proposal) -> ApplyResult {
            let mut entry = self.log_index.lock().expect("not poisoned");
            *entry += 1;
            self.writes
                .lock()
                .expect("not poisoned")
                .push(proposal.clone());
            let mut state = State::clone(&self.state.borrow());
            let before = state.issuance().count();
            let applied = state.apply(*entry, proposal);
            let new = state.issuance().records_from(before + 1);
            let mut issued = self.issued.lock().expect("not poisoned");
            issued.extend(new.map(|record| IssuanceRecord::clone(record)));
            self.state.send_replace(Arc::new(state));
            applied
        }

        pub(crate) fn fail_with(&self, error: Option<ConsensusError>) {
            *self.failure.lock().expect("not poisoned") = error;
        }

        pub(crate) fn writes(&self) -> Vec<Proposal> {
            self.writes.lock().expect("not poisoned").clone()
        }

        pub(crate) fn renewed(&self) -> Vec<LeaseId> {
            self.renewed.lock().expect("not poisoned").clone()
        }

        pub(crate) fn current(&self) -> Arc<State> {
            self.state.borrow().clone()
        }
    }

    fn now_millis() -> u64 {
        let elapsed = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        elapsed
            .expect("after 1970")
            .as_millis()
            .try_into()
            .expect("fits for half a billion years")
    }

    impl LeaderConsensus for FakeConsensus {
        fn term(&self) -> watch::Receiver<Option<u64>> {
            self.term.subscribe()
        }

        fn propose_as_leader(
            &self,
            proposal: Proposal,
        ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
            self.propose(proposal)
        }
    }

    impl Consensus for FakeConsensus {
        fn state(&self) -> watch::Receiver<Arc<State>> {
            self.state.subscribe()
        }

        fn leader_watch(&self) -> watch::Receiver<bool> {
            self.is_leader.subscribe()
        }

        fn propose(
            &self,
            mut proposal: Proposal,
        ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
            let error = self.failure.lock().expect("not poisoned").clone();
            let result = match error {
                Some(error) => Err(error),
                None => {
                    proposal.time_millis = now_millis();
                    Ok(self.apply(&proposal))
                }
            };
            Box::pin(async move {
                // A real log takes a while: others may queue up behind.
                tokio::task::yield_now().await;
                result
            })
        }

        fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>> {
            let state = self.current();
            Box::pin(async move { Ok(state) })
        }

        fn renew_leases(
            &self,
            leases: Vec<LeaseId>,
        ) -> BoxFuture<'static, Result<(), ConsensusError>> {
            let error = self.failure.lock().expect("not poisoned").clone();
            if error.is_none() {
                self.renewed.lock().expect("not poisoned").extend(leases);
            }
            Box::pin(async move { error.map_or(Ok(()), Err) })
        }

        /// One at a time.
        fn issuance_records(
            &self,
            from: u64,
        ) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, ConsensusError>> {
            let issued = self.issued.lock().expect("not poisoned");
            let next = issued.iter().find(|record| record.number >= from).cloned();
            Box::pin(async move { Ok(next.into_iter().collect()) })
        }
    }
}
