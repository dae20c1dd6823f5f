//! Issuance log writer. Batches pending records into one proposal. No leaf is returned before its
//! record is committed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::issue::IssueError;
use super::tokens::TokenError;
use crate::consensus::{Consensus, ConsensusError};
use crate::util::supervise::Stage;
use controller_model::command::{Issue, IssueCertificate};
use controller_model::{ApplyResult, Command, IssuanceRecord, Proposal, RejectionCode};

/// Enough for a whole mesh that starts at once. Further callers get a retryable error.
const QUEUE_CAPACITY: usize = 4096;
/// Records per log entry: about 100 KB.
const MAX_BATCH: usize = 256;
/// Time limit for committing a record, including an election.
const RECORD_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Handle to the queue of pending records. Cheap to clone.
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
    pub(super) fn start(stage: &Stage, consensus: Arc<dyn Consensus>, controller: &str) -> Self {
        let (sender, mut queue) = mpsc::channel(QUEUE_CAPACITY);
        let mut writer = BatchProposer {
            consensus,
            author: format!("controller {controller}"),
            // Each process needs a new client id, because its sequence numbers restart.
            client: format!("issuance/{controller}/{}", uuid::Uuid::new_v4()),
            sequence: 0,
        };
        let stopping = stage.stopping();
        stage.spawn_critical("issuance writer", async move {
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

    /// Waits until the record is committed, which consumes `token`. `renewed` is the SHA-256 of the
    /// certificate being replaced. Either may be empty.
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
        let certificates = batch.iter().map(|pending| pending.certificate.clone());
        let applied = self.propose(certificates.collect()).await;
        // One bad token rejects the whole batch, so each record is then proposed separately.
        let is_rejected = applied
            .clone()
            .is_ok_and(|applied| applied.into_result().is_err());
        let retries_each = is_rejected && batch.len() > 1;
        for pending in batch {
            let applied = if retries_each {
                self.propose(vec![pending.certificate]).await
            } else {
                applied.clone()
            };
            // If the caller has stopped waiting, the record remains in the log.
            pending.reply.send(to_result(applied)).ok();
        }
    }

    /// Proposes with retries. All attempts share a sequence number, so the batch is applied only
    /// once.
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

fn to_result(applied: Result<ApplyResult, ConsensusError>) -> Result<(), IssueError> {
    let Err(rejection) = applied?.into_result() else {
        return Ok(());
    };
    Err(match rejection.code() {
        RejectionCode::TokenUsed | RejectionCode::TokenExpired | RejectionCode::NotFound => {
            TokenError::Request(rejection.message).into()
        }
        RejectionCode::Revoked => IssueError::Revoked(rejection.message),
        RejectionCode::Conflict => IssueError::NotIssuing(rejection.message),
        _ => IssueError::Rejected(rejection.message),
    })
}
