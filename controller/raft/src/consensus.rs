//! Implements the traits of `controller_core::consensus` for [`Raft`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::propose::{LeaderError, WRITE_TIMEOUT};
use super::storage::issuance_archive;
use super::{Consistency, Raft};
use controller_core::consensus::{Consensus, ConsensusError, FinalizeError, LeaderConsensus};
use controller_model::{ApplyResult, IssuanceRecord, Proposal, State};

impl LeaderConsensus for Raft {
    fn term(&self) -> watch::Receiver<Option<u64>> {
        self.0.term.subscribe()
    }

    fn propose_as_leader(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move {
            if !*raft.0.is_leader.borrow() {
                return Err(LeaderError::NotLeader.into());
            }
            let deadline = Instant::now() + WRITE_TIMEOUT;
            Ok(raft.propose_as_leader(proposal, deadline).await?)
        })
    }

    fn finalize_implicitly(
        &self,
        author: String,
    ) -> BoxFuture<'static, Result<u32, FinalizeError>> {
        let raft = self.clone();
        Box::pin(async move { Self::finalize_implicitly(&raft, &author).await })
    }
}

impl Consensus for Raft {
    fn state(&self) -> watch::Receiver<Arc<State>> {
        self.state()
    }

    fn pending_changes(&self) -> Option<usize> {
        self.count_all_changes()
    }

    fn leader_watch(&self) -> watch::Receiver<bool> {
        self.0.is_leader.subscribe()
    }

    fn propose(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move { Self::propose(&raft, proposal).await })
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move { Ok(Self::read(&raft, Consistency::Consistent).await?.state) })
    }

    fn leader_term(&self) -> Option<u64> {
        self.core()?.leader_term()
    }

    fn propose_in_term(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<Option<ApplyResult>, ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move { Self::propose_in_term(&raft, term, proposal).await })
    }

    fn renew_leases(
        &self,
        leases: Vec<proto::LeaseId>,
    ) -> BoxFuture<'static, Result<(), ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move { raft.forward_lease_renewals(leases).await })
    }

    fn issuance_records(
        &self,
        from: u64,
    ) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, ConsensusError>> {
        let raft = self.clone();
        Box::pin(async move {
            let core = raft.require_core()?;
            let records = issuance_archive::read_batch(&core, from).await;
            records.map_err(|error| ConsensusError::Unavailable(error.to_string()))
        })
    }
}
