//! Implements openraft's log storage on top of the store's log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{Semaphore, oneshot};

use super::payload;
use crate::types::{Entry, LogId, Types, Vote, from_stored_vote, log_id, position, stored_vote};
use controller_store::StoreError;
use controller_store::commit_hint::CommitHint;
use controller_store::log::{Completion, LogEngine, Position};
use controller_store::snapshot::SnapshotStore;
use controller_store::table::{Table, Tables};

/// Limit on entry bytes awaiting fsync, so that a slow disk applies backpressure to the network.
const MAX_UNSYNCED_BYTES: usize = 64 << 20;
/// Limit on entry bytes per message to a follower. A single entry may exceed it.
const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The key under which the last committed position is stored.
const COMMITTED_KEY: &[u8] = b"committed";

/// The adapter between openraft and the log engine.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    engine: Arc<dyn LogEngine>,
    tables: Arc<Tables>,
    commit_hint: Arc<CommitHint>,
    /// A purge must be covered by a snapshot. `None` only in openraft's conformance suite.
    snapshots: Option<SnapshotStore>,
    unsynced: Arc<Semaphore>,
}

impl LogStore {
    pub(crate) fn new(
        engine: Arc<dyn LogEngine>,
        tables: Arc<Tables>,
        commit_hint: CommitHint,
        snapshots: Option<SnapshotStore>,
    ) -> Self {
        Self {
            engine,
            tables,
            commit_hint: Arc::new(commit_hint),
            snapshots,
            unsynced: Arc::new(Semaphore::new(MAX_UNSYNCED_BYTES)),
        }
    }

    fn entries(&self, range: std::ops::Range<u64>, limit: usize) -> io::Result<Vec<Entry>> {
        // Usually served from memory. Evicted entries come from the page cache, a few megabytes at
        // most.
        let found = self.engine.read(range, limit)?;
        found
            .into_iter()
            .map(|stored| payload::from_stored(stored).map_err(io::Error::from))
            .collect()
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start..end, usize::MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.engine.state().vote.map(from_stored_vote))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(start..end, MAX_MESSAGE_BYTES)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.engine.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id),
            last_log_id: state.last.map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, result) = completion();
        self.engine.save_vote(stored_vote(vote), done);
        wait(result).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = &committed {
            self.commit_hint.set(position(committed));
        }
        let value = committed.map(|id| encode(position(&id)).into());
        self.tables.set_hint(COMMITTED_KEY.into(), value);
        Ok(())
    }

    /// Returns the latest hint that is in the log, so that a restarted node serves its data again
    /// without a quorum. A hint can be ahead of the log if other nodes formed the quorum.
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let durable = self.tables.get(Table::Hints, COMMITTED_KEY)?;
        let durable = durable.and_then(|value| decode(&value));
        let mut committed = None;
        for hint in [durable, self.commit_hint.initial()].into_iter().flatten() {
            let found = self.engine.read(hint.index..hint.index + 1, usize::MAX)?;
            if found.first().is_some_and(|entry| entry.position == hint) {
                committed = committed.max(Some(hint));
            }
        }
        Ok(committed.map(log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(payload::to_stored).collect();
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let permits = bytes.clamp(1, MAX_UNSYNCED_BYTES) as u32;
        let permit = self.unsynced.clone().acquire_many_owned(permits).await;
        let permit = permit.map_err(io::Error::other)?;
        // Return before the fsync, so that the leader writes and replicates in parallel. This is
        // safe because a restarted leader must win a new term, and so never reuses a log ID.
        let done: Completion = Box::new(move |result| {
            drop(permit);
            callback.io_completed(result.map_err(io::Error::from));
        });
        self.engine.append(entries, done).map_err(io::Error::from)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let (done, result) = completion();
        self.engine.truncate(from, done);
        wait(result).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        if let Some(snapshots) = &self.snapshots {
            let covered = snapshots
                .current()
                .and_then(|snapshot| snapshot.header().position);
            if covered.is_none_or(|covered| covered.index < upto.index) {
                let text = format!(
                    "cannot purge the log up to entry {}: no verified snapshot covers it",
                    upto.index
                );
                return Err(io::Error::other(text));
            }
        }
        let (done, result) = completion();
        self.engine.purge(position(&upto), done);
        wait(result).await
    }
}

pub(super) fn completion() -> (Completion, oneshot::Receiver<Result<(), StoreError>>) {
    let (sender, result) = oneshot::channel();
    // The receiver is gone if Raft has shut down.
    (Box::new(move |outcome| drop(sender.send(outcome))), result)
}

pub(super) async fn wait(result: oneshot::Receiver<Result<(), StoreError>>) -> io::Result<()> {
    match result.await {
        Ok(outcome) => outcome.map_err(io::Error::from),
        Err(_) => Err(io::Error::other("the log writer has stopped")),
    }
}

fn encode(position: Position) -> Vec<u8> {
    [position.term, position.leader, position.index]
        .iter()
        .flat_map(|n| n.to_be_bytes())
        .collect()
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let number = |offset: usize| {
        bytes
            .get(offset..offset + 8)?
            .try_into()
            .ok()
            .map(u64::from_be_bytes)
    };
    Some(Position {
        term: number(0)?,
        leader: number(8)?,
        index: number(16)?,
    })
}
