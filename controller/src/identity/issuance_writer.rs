//! Putting leaves on record: all that wait go into one proposal, and no leaf leaves before its record is agreed on.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::issue::IssueError;
use crate::consensus::{Consensus, ConsensusError};
use crate::model::command::{Issue, IssueCertificate};
use crate::model::{ApplyResult, Command, IssuanceRecord, Proposal, Rejection, RejectionCode};
use crate::supervise::Stage;

/// Leaves that may wait for their record: a mesh that starts at once. Beyond it callers are told to come back.
const QUEUE_CAPACITY: usize = 4096;
/// Leaves in one entry: some 100 KB.
const MAX_BATCH: usize = 256;
/// How long a record may take, an election included.
const RECORD_TIMEOUT: Duration = Duration::from_secs(8);
/// Between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Where leaves wait. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct IssuanceWriter {
    sender: mpsc::Sender<PendingRecord>,
}

#[derive(Debug)]
struct PendingRecord {
    certificate: IssueCertificate,
    reply: oneshot::Sender<Result<(), IssueError>>,
}

impl IssuanceWriter {
    /// Starts the task that writes.
    pub(super) fn start(stage: &Stage, consensus: Arc<dyn Consensus>, controller: &str) -> Self {
        let (sender, mut queue) = mpsc::channel(QUEUE_CAPACITY);
        let mut writer = BatchProposer {
            consensus,
            author: format!("controller {controller}"),
            // A new process is a new writer: its sequence begins anew.
            client: format!("issuance/{controller}/{}", uuid::Uuid::new_v4()),
            sequence: 0,
        };
        let stopping = stage.stopping();
        stage.spawn_critical("issuance ledger", async move {
            let mut batch = Vec::new();
            loop {
                let received = tokio::select! {
                    () = stopping.cancelled() => return,
                    received = queue.recv_many(&mut batch, MAX_BATCH) => received,
                };
                if received == 0 {
                    return;
                }
                writer.record(std::mem::take(&mut batch)).await;
            }
        });
        Self { sender }
    }

    /// Waits until the leaf is on record. `token` is used up with it, `renewed` is the SHA-256 of the certificate that it takes the place of; either may be empty.
    pub(super) async fn record(
        &self,
        record: &IssuanceRecord,
        token: &str,
        renewed: &[u8],
    ) -> Result<(), IssueError> {
        let certificate = IssueCertificate {
            record: record.encode_to_vec().into(),
            token: token.to_owned(),
            renewed_sha256: Bytes::copy_from_slice(renewed),
        };
        let (reply, response) = oneshot::channel();
        self.sender
            .try_send(PendingRecord { certificate, reply })
            .map_err(|_| IssueError::Busy)?;
        response
            .await
            .unwrap_or_else(|_| Err(IssueError::NotIssuing("it is shutting down".to_owned())))
    }
}

struct BatchProposer {
    consensus: Arc<dyn Consensus>,
    author: String,
    client: String,
    sequence: u64,
}

impl BatchProposer {
    async fn record(&mut self, batch: Vec<PendingRecord>) {
        let certificates = batch
            .iter()
            .map(|pending| pending.certificate.clone())
            .collect();
        match self.propose(certificates).await {
            Ok(applied) => match applied.into_result() {
                Ok(_) => batch
                    .into_iter()
                    .for_each(|pending| respond(pending, Ok(()))),
                Err(rejection) => self.record_each(batch, rejection).await,
            },
            Err(error) => {
                batch
                    .into_iter()
                    .for_each(|pending| respond(pending, Err(error.clone().into())));
            }
        }
    }

    /// One bad token refuses a whole batch: then each is written alone, and only the bad one is refused.
    async fn record_each(&mut self, batch: Vec<PendingRecord>, rejection: Rejection) {
        if batch.len() == 1 {
            batch
                .into_iter()
                .for_each(|pending| respond(pending, Err(to_issue_error(&rejection))));
            return;
        }
        for pending in batch {
            let result = match self.propose(vec![pending.certificate.clone()]).await {
                Ok(applied) => applied
                    .into_result()
                    .map(drop)
                    .map_err(|rejection| to_issue_error(&rejection)),
                Err(error) => Err(error.into()),
            };
            respond(pending, result);
        }
    }

    /// The same sequence for every attempt: however often it is sent, it is applied once.
    async fn propose(
        &mut self,
        certificates: Vec<IssueCertificate>,
    ) -> Result<ApplyResult, ConsensusError> {
        self.sequence += 1;
        let proposal = Proposal {
            author: self.author.clone(),
            client: self.client.clone(),
            sequence: self.sequence,
            time_millis: 0,
            command: Command::Issue(Issue { certificates }),
        };
        let deadline = Instant::now() + RECORD_TIMEOUT;
        loop {
            let error = match self.consensus.propose(proposal.clone()).await {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Who no longer listens has given up waiting; the record stands all the same.
fn respond(pending: PendingRecord, result: Result<(), IssueError>) {
    pending.reply.send(result).ok();
}

fn to_issue_error(rejection: &Rejection) -> IssueError {
    match rejection.code() {
        RejectionCode::TokenUsed | RejectionCode::TokenExpired | RejectionCode::NotFound => {
            IssueError::Token(super::tokens::TokenError::Request(
                rejection.message.clone(),
            ))
        }
        RejectionCode::Revoked => IssueError::Revoked(rejection.message.clone()),
        RejectionCode::Conflict => IssueError::NotIssuing(rejection.message.clone()),
        _ => IssueError::Rejected(rejection.message.clone()),
    }
}
