//! Admin RPCs of the certificate authority: roots, issuers and the issuance log.

pub(super) mod revocations;
pub(super) mod rotation;
pub(super) mod tokens;
pub(super) mod trust_domain;
pub(super) mod unknown_identity;

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::mpsc::Sender;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use xds_api::maille::v1::{
    self as api, AuthorityResponse, Certificate, IssuanceLogRequest, IssuanceRecord,
};

use controller_core::consensus::Consensus;
use controller_core::identity::{Authority, CaState};
use controller_core::security::pki;
use controller_core::util::supervise::Stage;
use controller_model::{self as model, Root, RootPhase, State};

/// The number of records buffered for a slow reader.
const RECORD_BUFFER: usize = 256;

/// A stream of issuance records.
pub(super) type RecordStream = Pin<Box<dyn Stream<Item = Result<IssuanceRecord, Status>> + Send>>;

#[derive(Debug, Clone)]
pub(super) struct AuthorityHandler {
    authority: Authority,
    stage: Stage,
}

impl AuthorityHandler {
    pub(super) fn new(authority: Authority, stage: Stage) -> Self {
        Self { authority, stage }
    }

    /// Describes the CA from the local state, to work without a quorum.
    pub(super) fn describe(&self) -> Result<AuthorityResponse, Status> {
        let state = self.authority.consensus().state().borrow().clone();
        let roots: Result<Vec<_>, Status> = state.mesh().roots().iter().map(root_view).collect();
        let issuers: Result<Vec<_>, Status> = state
            .issuers()
            .values()
            .map(|issuer| certificate(&issuer.certificate, &issuer.controller))
            .collect();
        let leaf_lifetime = self.authority.leaf_lifetime(state.mesh());
        Ok(AuthorityResponse {
            trust_domain: state.mesh().trust_domain().to_owned(),
            roots: roots?,
            issuers: issuers?,
            sealed: *self.authority.state().borrow() != CaState::Issuing,
            issued: state.issuance().count(),
            restored_after: state.issuance().restored_after(),
            chain_head: hex::encode(state.issuance().head()),
            leaf_lifetime_seconds: u32::try_from(leaf_lifetime.as_secs()).unwrap_or(u32::MAX),
            external_ca: self.authority.external_status(&state),
        })
    }

    /// Streams the archived records and then those of one committed state, so that the chain ends
    /// at or after the head that `describe` reports.
    ///
    /// While the controller fetches `missing` records, it refers the client to the others: a gap
    /// would look like a rewritten log.
    pub(super) async fn issuance_log(
        &self,
        request: IssuanceLogRequest,
        missing: impl Future<Output = Option<api::MissingRecords>>,
    ) -> Result<RecordStream, Status> {
        let consensus = Arc::clone(self.authority.consensus());
        let state = consensus.read().await?;
        // Before that read, a controller that has just started may know of no record.
        if let Some(missing) = missing
            .await
            .filter(|it| !it.is_lost && request.from <= it.last)
        {
            return Err(Status::unavailable(format!(
                "this controller is still fetching the records up to {}; use another one, or \
                 `maille ca log --from {}`",
                missing.last,
                missing.last + 1
            )));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(RECORD_BUFFER);
        self.stage.spawn("issuance log", async move {
            let result = send_records(&consensus, &state, &request, &sender).await;
            if let Err(status) = result {
                // The client may have disconnected.
                drop(sender.send(Err(status)).await);
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }
}

/// Sends the matching records until the client disconnects.
async fn send_records(
    consensus: &Arc<dyn Consensus>,
    state: &State,
    request: &IssuanceLogRequest,
    sender: &Sender<Result<IssuanceRecord, Status>>,
) -> Result<(), Status> {
    let recent = state.issuance().records_from(request.from);
    let first = state.issuance().first_live();
    let mut from = request.from;
    while from < first {
        let records = consensus.issuance_records(from).await?;
        let Some(last) = records.last() else { break };
        from = last.number + 1;
        for record in records.iter().filter(|record| record.number < first) {
            if matches_filter(state.mesh(), record, request)
                && sender.send(Ok(record_view(record))).await.is_err()
            {
                return Ok(());
            }
        }
    }
    for record in recent.filter(|record| matches_filter(state.mesh(), record, request)) {
        if sender.send(Ok(record_view(record))).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

fn matches_filter(
    mesh: &model::Mesh,
    record: &model::IssuanceRecord,
    request: &IssuanceLogRequest,
) -> bool {
    record.number >= request.from
        && (request.spiffe_id.is_empty()
            || mesh.stored_identity(&record.spiffe_id) == mesh.stored_identity(&request.spiffe_id))
        && record.not_before + pki::BACKDATE_SECS >= request.since
}

/// Converts a root and its rotation phase to the API type.
pub(super) fn root_view(root: &Root) -> Result<Certificate, Status> {
    let phase = match root.phase() {
        RootPhase::Active => api::RootPhase::Active,
        RootPhase::Prepared => api::RootPhase::Prepared,
        RootPhase::Retiring => api::RootPhase::Retiring,
    };
    let external_chain = root.external_chain.iter().map(|der| certificate(der, ""));
    Ok(Certificate {
        phase: phase.into(),
        compromised: root.is_compromised,
        external_chain: external_chain.collect::<Result<_, _>>()?,
        ..certificate(&root.certificate, "")?
    })
}

fn certificate(der: &Bytes, controller: &str) -> Result<Certificate, Status> {
    let info = pki::parse(der).map_err(|error| {
        Status::data_loss(format!("cannot parse a stored certificate: {error}"))
    })?;
    Ok(Certificate {
        subject: info.subject,
        controller: controller.to_owned(),
        serial: info.serial,
        not_before: info.validity.not_before,
        not_after: info.validity.not_after,
        der: der.clone(),
        fingerprint: hex::encode(info.sha256),
        phase: api::RootPhase::Active.into(),
        external_chain: Vec::new(),
        compromised: false,
    })
}

fn record_view(record: &model::IssuanceRecord) -> IssuanceRecord {
    IssuanceRecord {
        number: record.number,
        spiffe_id: record.spiffe_id.clone(),
        serial: record.serial.clone(),
        not_before: record.not_before,
        not_after: record.not_after,
        leaf_sha256: record.leaf_sha256.clone(),
        key_sha256: record.key_sha256.clone(),
        controller: record.controller.clone(),
        reason: record.reason.clone(),
        workload: record.workload.clone(),
        previous: record.previous.clone(),
        hash: record.hash.clone(),
        root_sha256: record.root_sha256.clone(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;

    use super::*;
    use controller_core::consensus::testing::FakeConsensus;
    use controller_core::identity::now;
    use controller_model::Command;
    use controller_model::command::{Issue, IssueCertificate};

    /// Builds an issuance command, with times in seconds from now.
    fn certificate(issued: i64, expires: i64) -> Command {
        let record = model::IssuanceRecord {
            not_before: now() + issued - pki::BACKDATE_SECS,
            not_after: now() + expires,
            ..Default::default()
        };
        let certificate = IssueCertificate {
            record: record.encode_to_vec().into(),
            ..Default::default()
        };
        Command::Issue(Issue {
            certificates: vec![certificate],
        })
    }

    #[tokio::test]
    async fn issuance_log_includes_archived_records() {
        let fake = FakeConsensus::new();
        fake.write(certificate(-9_000, -8_000));
        fake.write(certificate(-5_000, -4_000));
        fake.write(certificate(-100, 900));
        let state = fake.current();
        assert_eq!(state.issuance().records_from(0).count(), 1);

        let consensus: Arc<dyn Consensus> = fake;
        let check = async |from, since, expected: &[u64]| {
            let request = IssuanceLogRequest {
                from,
                since,
                ..Default::default()
            };
            let (sender, mut receiver) = tokio::sync::mpsc::channel(10);
            send_records(&consensus, &state, &request, &sender)
                .await
                .unwrap();
            drop(sender);
            let mut numbers = Vec::new();
            while let Some(record) = receiver.recv().await {
                numbers.push(record.unwrap().number);
            }
            assert_eq!(numbers, expected, "{request:?}");
        };
        check(0, 0, &[1, 2, 3]).await;
        check(2, 0, &[2, 3]).await;
        check(0, now() - 6_000, &[2, 3]).await;
        check(3, 0, &[3]).await;
    }
}
