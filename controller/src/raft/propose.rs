//! Writing, through whichever controller leads. There all proposals that wait go into one log entry; the answers come back one by one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xds_api::maille::v1 as proto;

use super::clock::Clock;
use super::core::Core;
use super::network::in_time;
use super::types::NodeId;
use super::{PAUSE, Raft, payload};
use crate::consensus::AgreementError;
use crate::model::limits::WRITE_BYTES;
use crate::model::{Applied, Command, Proposal};
use crate::store::disk_space::Space;

/// Proposals that wait at the leader; more callers than that wait to be let in.
pub(super) const WAITING: usize = 16 << 10;
/// Proposals in one entry: what one apply may take without holding up others.
const BATCH_PROPOSALS: usize = 512;
/// Bytes in one entry, unless a single proposal is larger.
const BATCH_BYTES: usize = 1 << 20;
/// A single proposal: the largest write, and who has made it.
const LARGEST_PROPOSAL: usize = WRITE_BYTES + (64 << 10);
/// Entries on their way at once. More would only make smaller entries.
pub(super) const IN_FLIGHT: usize = 4;
/// How long stopping waits for entries that are on their way: a round to a quorum takes milliseconds where there is one.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// How long the free space is believed.
const ROOM_FOR: Duration = Duration::from_millis(200);
/// How long a write may take, elections included. Past it the outcome is unknown.
pub(super) const WRITE_LIMIT: Duration = Duration::from_secs(10);

/// Why a leader did not write.
#[derive(Debug, Clone)]
pub(super) enum Refused {
    /// This controller does not lead. Nothing was written.
    NotLeader,
    /// Nothing was written.
    Unavailable(String),
    /// It may have been written.
    Unknown(String),
}

impl From<Refused> for AgreementError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::NotLeader => {
                Self::Unavailable("there is no leader; try again in a second".into())
            }
            Refused::Unavailable(text) => Self::Unavailable(text),
            Refused::Unknown(text) => Self::Unknown(text),
        }
    }
}

/// A proposal and who waits for its answer.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) proposal: Proposal,
    pub(super) answer: oneshot::Sender<Result<Applied, Refused>>,
}

impl Raft {
    /// Writes, through whichever controller leads. A proposal with a `client` is tried again until it is answered or the time is up; it is
    /// applied once.
    pub async fn propose(&self, proposal: Proposal) -> Result<Applied, AgreementError> {
        let core = self.require_core()?;
        if let Some(refused) = self.refuse_newer(&proposal.command) {
            return Ok(refused);
        }
        let deadline = Instant::now() + WRITE_LIMIT;
        let is_repeatable = !proposal.client.is_empty();
        loop {
            let leader = self.find_leader(deadline).await?;
            let answer = match leader == core.node {
                true => self.propose_here(proposal.clone(), deadline).await,
                false => self.forward(&core, leader, &proposal, deadline).await,
            };
            let refused = match answer {
                Ok(applied) => return Ok(applied),
                Err(refused) => refused,
            };
            let is_safe = is_repeatable || matches!(refused, Refused::NotLeader);
            if matches!(refused, Refused::Unavailable(_))
                || !is_safe
                || Instant::now() + PAUSE >= deadline
            {
                return Err(refused.into());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Refuses here what not every controller reads: the one that leads may be older, and would write it into the log.
    fn refuse_newer(&self, command: &Command) -> Option<Applied> {
        let state = self.0.state.borrow().clone();
        let refusal = state.check_level(command).err()?;
        Some(Applied::refused(state.mesh().index(), refusal))
    }

    /// Writes as the leader.
    pub(super) async fn propose_here(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<Applied, Refused> {
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting { proposal, answer };
        let sent = tokio::time::timeout_at(deadline, self.0.proposals.send(waiting)).await;
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(_)) => {
                return Err(Refused::Unavailable(
                    "this controller is shutting down".into(),
                ));
            }
            Err(_) => return Err(Refused::Unavailable("the leader is overloaded".into())),
        }
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(Refused::Unknown("this controller is shutting down".into())),
            Err(_) => Err(Refused::Unknown("timed out waiting for a quorum".into())),
        }
    }

    /// Sends a proposal to the leader. One hop.
    async fn forward(
        &self,
        core: &Core,
        leader: NodeId,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Applied, Refused> {
        let Some((mut client, envelope)) = self.within(|| core.call(leader)) else {
            return Err(Refused::NotLeader);
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let request = proto::ForwardRequest {
            envelope: Some(envelope),
            proposal: proposal.encode(),
            timeout_millis: left.as_millis() as u32,
        };
        let answer = match in_time(left, client.forward(request)).await {
            Ok(response) => response.answer,
            Err(status) => return Err(forward_failure(&status)),
        };
        match answer {
            Some(proto::forward_response::Answer::Applied(applied)) => {
                Applied::decode(applied).map_err(|error| Refused::Unknown(error.to_string()))
            }
            Some(proto::forward_response::Answer::NotLeader(_)) => Err(Refused::NotLeader),
            None => Err(Refused::Unknown("the leader's response is empty".into())),
        }
    }
}

fn forward_failure(status: &tonic::Status) -> Refused {
    match status.code() {
        // The leader said so itself.
        tonic::Code::ResourceExhausted | tonic::Code::FailedPrecondition => {
            Refused::Unavailable(status.message().to_owned())
        }
        _ => Refused::Unknown(format!(
            "the request to the leader failed: {}",
            status.message()
        )),
    }
}

/// Collects what waits and writes it, until the queue is closed or this controller stops.
pub(super) async fn run(
    raft: Raft,
    core: Arc<Core>,
    mut queue: mpsc::Receiver<Waiting>,
    stopping: CancellationToken,
) {
    let mut clock = Clock::default();
    let mut batcher = Batcher {
        core: core.clone(),
        space: raft.space(),
        room: Ok(()),
        room_until: Instant::now(),
    };
    let mut in_flight: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = stopping.cancelled() => break,
            Some(()) = in_flight.next() => {}
            first = queue.recv(), if in_flight.len() < IN_FLIGHT => {
                let Some(first) = first else { break };
                let Some(now) = clock.now(&raft, &core).await else {
                    let text = "the cluster is new, and too few controllers have reported their clocks; nothing was written";
                    answer_all(vec![first.answer], &Refused::Unavailable(text.into()));
                    continue;
                };
                let batch = collect(first, now, &mut queue);
                if let Some(written) = batcher.submit(batch).await {
                    in_flight.push(written);
                }
            }
        }
    }
    // What is agreed on soon is answered; who waits for more hears that this controller is stopping.
    let answered = async { while in_flight.next().await.is_some() {} };
    if tokio::time::timeout(LAST_ANSWERS, answered).await.is_err() {
        tracing::info!("shutting down with writes in flight; their outcome is unknown");
    }
}

struct Batcher {
    core: Arc<Core>,
    space: Space,
    room: Result<(), String>,
    room_until: Instant,
}

#[derive(Default)]
struct Batch {
    proposals: Vec<Bytes>,
    answers: Vec<oneshot::Sender<Result<Applied, Refused>>>,
    bytes: usize,
}

/// What waits, as of this time.
fn collect(first: Waiting, now: u64, queue: &mut mpsc::Receiver<Waiting>) -> Batch {
    let mut batch = Batch::default();
    let mut next = Some(first);
    while let Some(waiting) = next.take() {
        batch.add(waiting, now);
        if batch.proposals.len() < BATCH_PROPOSALS && batch.bytes < BATCH_BYTES {
            next = queue.try_recv().ok();
        }
    }
    batch
}

impl Batch {
    fn add(&mut self, waiting: Waiting, now: u64) {
        let Waiting {
            mut proposal,
            answer,
        } = waiting;
        proposal.time_millis = now;
        let encoded = proposal.encode();
        if encoded.len() > LARGEST_PROPOSAL {
            let text = format!(
                "the write has {} bytes, but the limit is {LARGEST_PROPOSAL}; split it",
                encoded.len()
            );
            drop(answer.send(Err(Refused::Unavailable(text))));
            return;
        }
        self.bytes += encoded.len();
        self.proposals.push(encoded);
        self.answers.push(answer);
    }
}

impl Batcher {
    /// Hands a batch to Raft; the future ends when its answers were given.
    async fn submit(&mut self, batch: Batch) -> Option<BoxFuture<'static, ()>> {
        if let Err(text) = self.check_room() {
            answer_all(batch.answers, &Refused::Unavailable(text));
            return None;
        }
        if batch.proposals.is_empty() {
            return None;
        }
        let (responder, written) = ProgressResponder::complete_only();
        let entry = payload::batch(&batch.proposals);
        if let Err(fatal) = self
            .core
            .engine
            .client_write_ff(entry, Some(responder))
            .await
        {
            answer_all(batch.answers, &Refused::Unavailable(fatal.to_string()));
            return None;
        }
        let answers = batch.answers;
        Some(Box::pin(async move {
            // Longer nobody waits. A leader without a quorum has to go on, and to refuse what has come since: kept, it would be written whenever there is one.
            let Ok(written) = tokio::time::timeout(WRITE_LIMIT, written).await else {
                let text = "timed out waiting for a quorum";
                return answer_all(answers, &Refused::Unknown(text.into()));
            };
            match written {
                Ok(Ok(response)) => {
                    for (answer, applied) in answers.into_iter().zip(response.data.0) {
                        drop(answer.send(Ok(applied)));
                    }
                }
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => {
                    answer_all(answers, &Refused::NotLeader)
                }
                Ok(Err(error)) => answer_all(answers, &Refused::Unknown(error.to_string())),
                Err(_) => answer_all(
                    answers,
                    &Refused::Unknown("this controller is shutting down".into()),
                ),
            }
        }))
    }

    fn check_room(&mut self) -> Result<(), String> {
        if Instant::now() >= self.room_until {
            self.room_until = Instant::now() + ROOM_FOR;
            self.room = match self.space.room() {
                Ok(room) if !room.is_enough() => Err(format!(
                    "the leader's disk is nearly full: {} MiB are free and {} MiB are reserved for \
                     the Raft log; nothing was written. Free up space on it; writes then resume \
                     automatically",
                    room.free >> 20,
                    room.reserve >> 20
                )),
                Ok(_) => Ok(()),
                Err(error) => Err(error.full_text()),
            };
        }
        self.room.clone()
    }
}

/// Who does not wait any more is not told.
fn answer_all(answers: Vec<oneshot::Sender<Result<Applied, Refused>>>, refused: &Refused) {
    for answer in answers {
        drop(answer.send(Err(refused.clone())));
    }
}
