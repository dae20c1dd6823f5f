//! A fake single-node cluster that commits immediately.

use parking_lot::Mutex;
use xds_api::node::LEVEL;

use super::*;
use controller_model::Command;
use controller_model::command::{Initialize, SetLevel};

/// A fake that applies each proposal under a lock.
#[derive(Debug)]
pub struct FakeConsensus {
    state: watch::Sender<Arc<State>>,
    is_leader: watch::Sender<bool>,
    term: watch::Sender<Option<u64>>,
    log_index: Mutex<u64>,
    /// If set, the error that `propose` returns.
    failure: Mutex<Option<ConsensusError>>,
    /// Every entry that was written.
    writes: Mutex<Vec<Proposal>>,
    renewed: Mutex<Vec<LeaseId>>,
    issued: Mutex<Vec<IssuanceRecord>>,
}

impl FakeConsensus {
    /// An initialized cluster of the trust domain `mesh.local`, at this version's feature level.
    pub fn new() -> Arc<Self> {
        Self::at_level(LEVEL)
    }

    /// Like [`Self::new`], at another feature level.
    pub fn at_level(level: u32) -> Arc<Self> {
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
            founding_id: String::new(),
            defaults_to_application_ports: false,
        }));
        fake.write(Command::SetLevel(SetLevel { level }));
        Arc::new(fake)
    }

    /// Applies a command, and panics if it is rejected.
    pub fn write(&self, command: Command) {
        let proposal = Proposal {
            author: "test".to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: now_millis(),
            command,
        };
        self.apply(&proposal)
            .into_result()
            .expect("the command is accepted");
    }

    pub fn apply(&self, proposal: &Proposal) -> ApplyResult {
        let mut entry = self.log_index.lock();
        *entry += 1;
        self.writes.lock().push(proposal.clone());
        let mut state = State::clone(&self.state.borrow());
        let before = state.issuance().count();
        let applied = state.apply(*entry, proposal);
        let new = state.issuance().records_from(before + 1);
        let mut issued = self.issued.lock();
        issued.extend(new.map(|record| IssuanceRecord::clone(record)));
        self.state.send_replace(Arc::new(state));
        applied
    }

    pub fn fail_with(&self, error: Option<ConsensusError>) {
        *self.failure.lock() = error;
    }

    pub fn writes(&self) -> Vec<Proposal> {
        self.writes.lock().clone()
    }

    pub fn renewed(&self) -> Vec<LeaseId> {
        self.renewed.lock().clone()
    }

    pub fn current(&self) -> Arc<State> {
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

    fn finalize_implicitly(&self, _: String) -> BoxFuture<'static, Result<u32, FinalizeError>> {
        let previous = self.current().mesh().level();
        self.write(Command::SetLevel(SetLevel { level: LEVEL }));
        Box::pin(async move { Ok(previous) })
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
        let error = self.failure.lock().clone();
        let result = match error {
            Some(error) => Err(error),
            None => {
                proposal.time_millis = now_millis();
                Ok(self.apply(&proposal))
            }
        };
        Box::pin(async move {
            // A real commit takes time, during which other proposals can queue up.
            tokio::task::yield_now().await;
            result
        })
    }

    fn leader_term(&self) -> Option<u64> {
        *self.term.borrow()
    }

    fn propose_in_term(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<Option<ApplyResult>, ConsensusError>> {
        if self.leader_term() != Some(term) {
            return Box::pin(async { Ok(None) });
        }
        let proposing = self.propose(proposal);
        Box::pin(async move { proposing.await.map(Some) })
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>> {
        let state = self.current();
        Box::pin(async move { Ok(state) })
    }

    fn renew_leases(&self, leases: Vec<LeaseId>) -> BoxFuture<'static, Result<(), ConsensusError>> {
        let error = self.failure.lock().clone();
        if error.is_none() {
            self.renewed.lock().extend(leases);
        }
        Box::pin(async move { error.map_or(Ok(()), Err) })
    }

    /// Returns batches of one record.
    fn issuance_records(
        &self,
        from: u64,
    ) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, ConsensusError>> {
        let issued = self.issued.lock();
        let next = issued.iter().find(|record| record.number >= from).cloned();
        Box::pin(async move { Ok(next.into_iter().collect()) })
    }
}
