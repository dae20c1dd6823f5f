//! The write path. Proposals are forwarded to the leader, which batches all queued ones into one
//! log entry and responds to each individually.

mod disk_gate;
mod group_commit;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::vote::RaftLeaderIdExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xds_api::maille::v1 as proto;

use super::core::RaftNode;
use super::leadership::clock::LeaderClock;
use super::membership::feature_level::is_admissible;
use super::storage::payload;
use super::transport::network::with_timeout;
use super::types::{LeaderId, NodeId};
use super::{RETRY_DELAY, Raft};
use controller_core::consensus::ConsensusError;
use controller_model::limits::MAX_WRITE_BYTES;
use controller_model::{ApplyResult, Command, Proposal};
use disk_gate::DiskGate;
use group_commit::GroupCommit;

/// Capacity of the leader's proposal queue. Further callers wait for a slot.
pub(super) const QUEUE_CAPACITY: usize = 16 << 10;
/// Proposals per entry, so that applying one entry does not stall other work.
const MAX_BATCH_PROPOSALS: usize = 512;
/// Bytes per entry. A single proposal may exceed it.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The largest write, plus space for its author.
const MAX_PROPOSAL_BYTES: usize = MAX_WRITE_BYTES + (64 << 10);
/// Entries in flight at once. More would only make the batches smaller.
pub(super) const MAX_IN_FLIGHT: usize = 4;
/// How long a batch waits for an entry in flight. An entry costs as much as several proposals, so
/// entries overlap only if commits are slow.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(25);
/// How long shutdown waits for in-flight entries. With a quorum they commit in milliseconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a write, including elections. After it the outcome is unknown.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request to the leader failed.
#[derive(Debug, Clone)]
pub(super) enum LeaderError {
    /// This controller is not the leader. Nothing was written.
    NotLeader,
    /// Nothing was written.
    Unavailable(String),
    /// The write may or may not have been committed.
    Unknown(String),
}

impl From<LeaderError> for ConsensusError {
    fn from(failure: LeaderError) -> Self {
        match failure {
            LeaderError::NotLeader => {
                Self::Unavailable("there is no leader; try again in a second".into())
            }
            LeaderError::Unavailable(text) => Self::Unavailable(text),
            LeaderError::Unknown(text) => Self::Unknown(text),
        }
    }
}

/// A proposal and the channel for its result.
#[derive(Debug)]
pub(super) struct QueuedProposal {
    pub(super) proposal: Proposal,
    /// The only term in which the proposal may be appended, if there is one.
    pub(super) term: Option<u64>,
    pub(super) reply: oneshot::Sender<Result<ApplyResult, LeaderError>>,
}

impl Raft {
    /// Commits a proposal through the leader. A proposal with a `client` is retried until it gets a
    /// result or times out, and is applied at most once.
    pub(crate) async fn propose(&self, proposal: Proposal) -> Result<ApplyResult, ConsensusError> {
        let core = self.require_core()?;
        match self.admit(&proposal).await? {
            Some(rejected) => Ok(rejected),
            None => self.propose_admitted(&core, proposal).await,
        }
    }

    /// Commits a proposal that the feature level allows.
    pub(super) async fn propose_admitted(
        &self,
        core: &RaftNode,
        proposal: Proposal,
    ) -> Result<ApplyResult, ConsensusError> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let is_idempotent = !proposal.client.is_empty();
        loop {
            let leader = self.wait_for_leader(deadline).await?;
            let result = if leader == core.node {
                self.propose_as_leader(proposal.clone(), deadline).await
            } else {
                self.forward(core, leader, &proposal, deadline).await
            };
            let failure = match result {
                Ok(applied) => return Ok(applied),
                Err(failure) => failure,
            };
            let can_retry = is_idempotent || matches!(failure, LeaderError::NotLeader);
            if matches!(failure, LeaderError::Unavailable(_))
                || !can_retry
                || Instant::now() + RETRY_DELAY >= deadline
            {
                return Err(failure.into());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Commits a proposal if this controller is still the leader of `term`. Returns `None` if the
    /// caller must retry with [`Self::propose`].
    pub(super) async fn propose_in_term(
        &self,
        term: u64,
        proposal: Proposal,
    ) -> Result<Option<ApplyResult>, ConsensusError> {
        let state = self.0.state.borrow().clone();
        if !is_admissible(&state, &proposal.command) {
            return Ok(None);
        }
        drop(state);
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let is_idempotent = !proposal.client.is_empty();
        match self.enqueue(proposal, Some(term), deadline).await {
            Ok(applied) => Ok(Some(applied)),
            Err(LeaderError::NotLeader) => Ok(None),
            Err(LeaderError::Unknown(_)) if is_idempotent && Instant::now() < deadline => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Commits a command of this controller's own.
    pub(super) async fn commit(&self, command: Command) -> Result<ApplyResult, ConsensusError> {
        self.propose(self.internal_proposal(command)).await
    }

    /// Builds a proposal authored by this controller.
    pub(super) fn internal_proposal(&self, command: Command) -> Proposal {
        Proposal {
            author: format!("controller {}", self.0.settings.name),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        }
    }

    pub(super) async fn propose_as_leader(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<ApplyResult, LeaderError> {
        self.enqueue(proposal, None, deadline).await
    }

    /// Queues a proposal for the batcher, and waits for its result.
    async fn enqueue(
        &self,
        proposal: Proposal,
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<ApplyResult, LeaderError> {
        let (reply, receiver) = oneshot::channel();
        let queued = QueuedProposal {
            proposal,
            term,
            reply,
        };
        let sent = tokio::time::timeout_at(deadline, self.0.proposals.send(queued)).await;
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(_)) => {
                return Err(LeaderError::Unavailable(
                    "this controller is shutting down".into(),
                ));
            }
            Err(_) => return Err(LeaderError::Unavailable("the leader is overloaded".into())),
        }
        match tokio::time::timeout_at(deadline, receiver).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => Err(LeaderError::Unknown(
                "this controller is shutting down".into(),
            )),
            Err(_) => Err(LeaderError::Unknown(
                "timed out waiting for a quorum".into(),
            )),
        }
    }

    /// Forwards a proposal to the leader, which does not forward it again.
    async fn forward(
        &self,
        core: &RaftNode,
        leader: NodeId,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<ApplyResult, LeaderError> {
        let Some(mut link) = core.link(leader) else {
            return Err(LeaderError::NotLeader);
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let request = proto::ForwardRequest {
            envelope: Some(link.envelope),
            proposal: proposal.encode(),
            timeout_millis: remaining.as_millis() as u32,
        };
        let outcome = match with_timeout(remaining, link.client.forward(request)).await {
            Ok(response) => response.answer,
            Err(status) => return Err(forward_failure(&status)),
        };
        match outcome {
            Some(proto::forward_response::Answer::Applied(applied)) => ApplyResult::decode(applied)
                .map_err(|error| LeaderError::Unknown(error.to_string())),
            Some(proto::forward_response::Answer::NotLeader(_)) => Err(LeaderError::NotLeader),
            None => Err(LeaderError::Unknown(
                "the leader's response is empty".into(),
            )),
        }
    }
}

fn forward_failure(status: &tonic::Status) -> LeaderError {
    match status.code() {
        // The leader itself rejected the write.
        tonic::Code::ResourceExhausted | tonic::Code::FailedPrecondition => {
            LeaderError::Unavailable(status.message().to_owned())
        }
        _ => LeaderError::Unknown(format!(
            "the request to the leader failed: {}",
            status.message()
        )),
    }
}

/// Batches and submits queued proposals until the queue closes or the controller stops.
pub(super) async fn run(
    raft: Raft,
    core: Arc<RaftNode>,
    mut queue: mpsc::Receiver<QueuedProposal>,
    stopping: CancellationToken,
) {
    let mut clock = LeaderClock::default();
    let mut disk = DiskGate::new(raft.disk_monitor());
    let mut in_flight: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    let (mut group, mut last_batch) = (GroupCommit::default(), 0);
    loop {
        tokio::select! {
            () = stopping.cancelled() => break,
            Some(()) = in_flight.next() => {}
            first = queue.recv(), if in_flight.len() < MAX_IN_FLIGHT => {
                let Some(first) = first else { break };
                let overlapping = if in_flight.is_empty() { 0 } else { last_batch };
                if !in_flight.is_empty() {
                    tokio::time::timeout(MAX_BATCH_DELAY, in_flight.next()).await.ok();
                }
                group.fill(overlapping, || queue.len() + 1).await;
                let Some(now) = clock.now(&raft, &core).await else {
                    let text = "the cluster is new, and too few controllers have reported their clocks; nothing was written";
                    fail_all(vec![first.reply], &LeaderError::Unavailable(text.into()));
                    continue;
                };
                let batch = collect_batch(first, now, core.leader_term(), &mut disk, &mut queue);
                last_batch = batch.proposals.len();
                if let Some(completion) = submit(&core, batch).await {
                    in_flight.push(completion);
                }
            }
        }
    }
    // Respond to writes that commit soon. The other callers get a shutdown error.
    let drain = async { while in_flight.next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, drain).await.is_err() {
        tracing::info!("shutting down with writes in flight; their outcome is unknown");
    }
}

#[derive(Default)]
struct PendingBatch {
    proposals: Vec<Bytes>,
    replies: Vec<oneshot::Sender<Result<ApplyResult, LeaderError>>>,
    bytes: usize,
    /// The term that one of the proposals requires.
    term: Option<u64>,
}

/// Drains the queue into a batch, stamping each proposal with `now`. Rejects the proposals that
/// require another term than `term`, or more disk space.
fn collect_batch(
    first: QueuedProposal,
    now: u64,
    term: Option<u64>,
    disk: &mut DiskGate,
    queue: &mut mpsc::Receiver<QueuedProposal>,
) -> PendingBatch {
    let mut batch = PendingBatch::default();
    let mut next = Some(first);
    while let Some(queued) = next.take() {
        if let Err(text) = disk.admit(&queued.proposal.command) {
            drop(queued.reply.send(Err(LeaderError::Unavailable(text))));
        } else if queued.term.is_none() || queued.term == term {
            batch.add(queued, now);
        } else {
            drop(queued.reply.send(Err(LeaderError::NotLeader)));
        }
        if batch.proposals.len() < MAX_BATCH_PROPOSALS && batch.bytes < MAX_BATCH_BYTES {
            next = queue.try_recv().ok();
        }
    }
    batch
}

impl PendingBatch {
    fn add(&mut self, queued: QueuedProposal, now: u64) {
        let QueuedProposal {
            mut proposal,
            term,
            reply,
        } = queued;
        proposal.time_millis = now;
        let encoded = proposal.encode();
        if encoded.len() > MAX_PROPOSAL_BYTES {
            let text = format!(
                "the write has {} bytes, but the limit is {MAX_PROPOSAL_BYTES}; split it",
                encoded.len()
            );
            drop(reply.send(Err(LeaderError::Unavailable(text))));
            return;
        }
        self.term = self.term.or(term);
        self.bytes += encoded.len();
        self.proposals.push(encoded);
        self.replies.push(reply);
    }
}

/// Submits a batch to Raft. The returned future completes once all results have been sent.
async fn submit(core: &RaftNode, batch: PendingBatch) -> Option<BoxFuture<'static, ()>> {
    if batch.proposals.is_empty() {
        return None;
    }
    let (responder, completion) = ProgressResponder::complete_only();
    let entry = payload::encode_batch(&batch.proposals);
    let mut write = core.engine.write(entry).responder(responder);
    if let Some(term) = batch.term {
        // Only the engine can check the term atomically with the append.
        write = write.with_leader(LeaderId::new_committed(term, core.node));
    }
    if let Err(fatal) = write.await {
        fail_all(batch.replies, &LeaderError::Unavailable(fatal.to_string()));
        return None;
    }
    let replies = batch.replies;
    Some(Box::pin(async move {
        // No caller waits longer. A leader without a quorum must move on and reject queued
        // proposals, or they would be committed whenever a quorum returns.
        let Ok(completion) = tokio::time::timeout(WRITE_TIMEOUT, completion).await else {
            let text = "timed out waiting for a quorum";
            return fail_all(replies, &LeaderError::Unknown(text.into()));
        };
        match completion {
            Ok(Ok(response)) => {
                for (reply, applied) in replies.into_iter().zip(response.data.0) {
                    drop(reply.send(Ok(applied)));
                }
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => {
                fail_all(replies, &LeaderError::NotLeader)
            }
            Ok(Err(error)) => fail_all(replies, &LeaderError::Unknown(error.to_string())),
            Err(_) => fail_all(
                replies,
                &LeaderError::Unknown("this controller is shutting down".into()),
            ),
        }
    }))
}

/// Fails all proposals of a batch, ignoring callers that have stopped waiting.
fn fail_all(
    replies: Vec<oneshot::Sender<Result<ApplyResult, LeaderError>>>,
    failure: &LeaderError,
) {
    for reply in replies {
        drop(reply.send(Err(failure.clone())));
    }
}
