//! Raft as the parts above it see it: behind the traits of `crate::agreement`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::propose::{Refused, WRITE_LIMIT};
use super::{Consistency, Raft, issuance_archive};
use crate::consensus::{Agreement, AgreementError, Answers, Leading, Peers};
use crate::model::{Applied, Command, IssuanceRecord, Proposal, State};

impl Leading for Raft {
    fn term(&self) -> watch::Receiver<Option<u64>> {
        self.0.term.subscribe()
    }

    fn propose_leading(
        &self,
        proposal: Proposal,
    ) -> BoxFuture<'static, Result<Applied, AgreementError>> {
        let raft = self.clone();
        Box::pin(async move {
            if !*raft.0.leads.borrow() {
                return Err(Refused::NotLeader.into());
            }
            let deadline = Instant::now() + WRITE_LIMIT;
            Ok(raft.propose_here(proposal, deadline).await?)
        })
    }
}

impl Agreement for Raft {
    fn state(&self) -> watch::Receiver<Arc<State>> {
        self.state()
    }

    fn leads(&self) -> watch::Receiver<bool> {
        self.0.leads.subscribe()
    }

    fn propose(&self, proposal: Proposal) -> BoxFuture<'static, Result<Applied, AgreementError>> {
        let raft = self.clone();
        Box::pin(async move { Self::propose(&raft, proposal).await })
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, AgreementError>> {
        let raft = self.clone();
        Box::pin(async move { Ok(Self::read(&raft, Consistency::Consistent).await?.state) })
    }

    fn renew_leases(
        &self,
        leases: Vec<proto::LeaseId>,
    ) -> BoxFuture<'static, Result<(), AgreementError>> {
        let raft = self.clone();
        Box::pin(async move { raft.pass_leases_on(leases).await })
    }

    fn issued(&self, from: u64) -> BoxFuture<'static, Result<Vec<IssuanceRecord>, AgreementError>> {
        let raft = self.clone();
        Box::pin(async move {
            let core = raft.require_core()?;
            let records = issuance_archive::some(&core, from).await;
            records.map_err(|error| AgreementError::Unavailable(error.to_string()))
        })
    }
}

impl Peers for Raft {
    fn proxies(&self) -> BoxFuture<'static, Answers<Vec<proto::Proxy>>> {
        let raft = self.clone();
        Box::pin(async move { raft.ask_rosters().await })
    }

    fn streams(&self) -> BoxFuture<'static, Vec<u64>> {
        let raft = self.clone();
        Box::pin(async move { raft.ask_streams().await })
    }

    fn preview(&self, command: Command, index: u64) -> BoxFuture<'static, Answers<proto::Preview>> {
        let raft = self.clone();
        Box::pin(async move { raft.ask_previews(&command, index).await })
    }

    fn loads(
        &self,
        request: proto::LoadsRequest,
    ) -> BoxFuture<'static, Answers<proto::LoadsResponse>> {
        let raft = self.clone();
        Box::pin(async move { raft.ask_loads(&request).await })
    }
}
