//! The tables' writer thread. Group commit: applies all queued batches, syncs once, and completes
//! them.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::usage::UsageCounts;
use super::{COMMITS_KEY, MAX_VALUE_BYTES, Row, Table, row, sled_error};
use crate::StoreError;
use crate::file_system::{FileSystem, sync_file};
use crate::high_water_mark::{HighWaterMark, MarkFile};
use crate::log::{Completion, OnFailure};

/// The idle time after which deferred rows are synced and the high-water mark advances.
const IDLE_SYNC_AFTER: Duration = Duration::from_secs(1);
/// The longest delay for that sync, because a busy mesh is never idle.
const MAX_SYNC_DELAY: Duration = Duration::from_secs(5);
/// No writes go to sled below this free space. After one out-of-space error it rejects all writes.
const MIN_FREE_BYTES: u64 = 4 << 20;
/// The maximum number of batches per sync.
const MAX_GROUP_BATCHES: usize = 256;
/// Under load, the high-water mark advances after this many commits.
const GROUPS_PER_MARK: u64 = 64;

/// The latest value of each row, where `None` removes the row.
pub(super) type PendingRows = BTreeMap<(Table, Bytes), Option<Bytes>>;

/// Rows to write, and an optional callback for when they are durable.
pub(super) struct TableJob {
    pub(super) rows: Vec<Row>,
    pub(super) done: Option<Completion>,
}

impl TableJob {
    pub(super) fn finish(self, result: Result<(), StoreError>) {
        if let Some(done) = self.done {
            done(result);
        }
    }
}

pub(super) struct TableWriter {
    pub(super) path: PathBuf,
    pub(super) db: sled::Db,
    pub(super) file: File,
    pub(super) trees: Vec<sled::Tree>,
    pub(super) usage: UsageCounts,
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) on_failure: OnFailure,
    pub(super) queue: Receiver<TableJob>,
    pub(super) mark: MarkFile,
    pub(super) commits: u64,
    /// The rows not yet passed to sled.
    pub(super) pending: PendingRows,
    /// The rows that the next checkpoint writes.
    pub(super) hints: Arc<Mutex<PendingRows>>,
    /// Callbacks waiting for the next sync.
    pub(super) completions: Vec<Completion>,
    pub(super) is_full: bool,
    pub(super) failed: Option<StoreError>,
}

impl TableWriter {
    pub(super) fn run(mut self) {
        let (mut is_dirty, mut last_sync) = (false, Instant::now());
        loop {
            match self.queue.recv_timeout(IDLE_SYNC_AFTER) {
                Ok(job) => {
                    is_dirty = self.group_commit(job);
                    if last_sync.elapsed() < MAX_SYNC_DELAY {
                        continue;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            is_dirty = self.checkpoint(is_dirty);
            last_sync = Instant::now();
        }
        self.checkpoint(is_dirty);
        let closed = "it was closed while the disk was full";
        self.complete_all(&Err(StoreError::Closed(closed.into())));
    }

    /// Writes `first` and the queued batches. Returns whether unsynced rows remain.
    fn group_commit(&mut self, first: TableJob) -> bool {
        let mut next = Some(first);
        for _ in 0..MAX_GROUP_BATCHES {
            let Some(job) = next.take().or_else(|| self.queue.try_recv().ok()) else {
                break;
            };
            self.accept(job);
        }
        if self.failed.is_some() {
            return false;
        }
        let written = if self.completions.is_empty() {
            self.apply().map(|_| false)
        } else {
            self.commit()
        };
        self.remains_dirty(written)
    }

    fn checkpoint(&mut self, is_dirty: bool) -> bool {
        if self.failed.is_some() {
            return false;
        }
        let hints = std::mem::take(&mut *self.hints.lock());
        let is_dirty = is_dirty || !hints.is_empty();
        self.pending.extend(hints);
        let result = if is_dirty { self.commit() } else { Ok(true) };
        let result = result.and_then(|is_durable| self.write_mark().map(|()| is_durable));
        self.remains_dirty(result)
    }

    /// Returns whether unsynced rows remain. An error stops the writer, so none remain.
    fn remains_dirty(&mut self, is_durable: Result<bool, StoreError>) -> bool {
        match is_durable {
            Ok(is_durable) => !is_durable,
            Err(error) => {
                self.fail(&error);
                false
            }
        }
    }

    fn accept(&mut self, job: TableJob) {
        let rejection = self.failed.clone().or_else(|| check_value_sizes(&job.rows));
        if let Some(error) = rejection {
            job.finish(Err(error));
            return;
        }
        let rows = job.rows.into_iter();
        self.pending
            .extend(rows.map(|row| ((row.table, row.key), row.value)));
        self.completions.extend(job.done);
    }

    /// Passes the pending rows to sled while there is disk space. Returns whether all were passed.
    fn apply(&mut self) -> Result<bool, StoreError> {
        while self.has_space() {
            let Some(((table, key), value)) = self.pending.pop_first() else {
                return Ok(true);
            };
            let tree = &self.trees[table as usize];
            let written = match value {
                Some(value) => {
                    let encoded = row::encode(table, &key, &value);
                    self.usage.add(table, key.len() + encoded.len());
                    tree.insert(&key, encoded)
                }
                None => tree.remove(&key),
            };
            let replaced = written.map_err(|e| sled_error(&self.path, "write a row of", e))?;
            if let Some(replaced) = replaced {
                self.usage.remove(table, key.len() + replaced.len());
            }
        }
        Ok(false)
    }

    fn has_space(&mut self) -> bool {
        let is_full = matches!(self.fs.free_bytes(&self.path), Ok(free) if free < MIN_FREE_BYTES);
        let was_full = std::mem::replace(&mut self.is_full, is_full);
        if is_full && !was_full {
            tracing::warn!(path = %self.path.display(), "the disk is full; database writes are blocked until space is freed");
        }
        !is_full
    }

    /// Flushes sled, syncs its file, and completes the waiting writes. Returns `false`, without
    /// committing, if the disk is full.
    fn commit(&mut self) -> Result<bool, StoreError> {
        if !self.apply()? {
            return Ok(false);
        }
        let commits = self.commits + 1;
        let value = row::encode(Table::Meta, COMMITS_KEY, &commits.to_le_bytes());
        self.trees[Table::Meta as usize]
            .insert(COMMITS_KEY, value)
            .map_err(|e| sled_error(&self.path, "write a row of", e))?;
        self.db
            .flush()
            .map_err(|e| sled_error(&self.path, "flush", e))?;
        sync_file(self.fs.as_ref(), &self.file, &self.path)?;
        self.commits = commits;
        if commits.is_multiple_of(GROUPS_PER_MARK) {
            self.write_mark()?;
        }
        self.complete_all(&Ok(()));
        Ok(true)
    }

    fn complete_all(&mut self, result: &Result<(), StoreError>) {
        for done in self.completions.drain(..) {
            done(result.clone());
        }
    }

    fn write_mark(&mut self) -> Result<(), StoreError> {
        self.mark.write(HighWaterMark {
            sequence: self.commits,
            last: None,
        })
    }

    fn fail(&mut self, error: &StoreError) {
        tracing::error!(
            error = error.full_text(),
            "the database can no longer be written"
        );
        self.failed = Some(StoreError::Closed(error.full_text()));
        self.pending.clear();
        self.complete_all(&Err(error.clone()));
        (self.on_failure.0)(error);
    }
}

fn check_value_sizes(rows: &[Row]) -> Option<StoreError> {
    let is_large = |row: &&Row| {
        row.value
            .as_ref()
            .is_some_and(|v| v.len() > MAX_VALUE_BYTES)
    };
    let large = rows.iter().find(is_large)?;
    let table = large.table.name();
    Some(StoreError::Rejected(format!(
        "a row of table {table} is larger than {MAX_VALUE_BYTES} bytes"
    )))
}
