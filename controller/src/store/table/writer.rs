//! The one thread that writes the tables: applies all batches that wait, flushes and syncs once, then answers.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{COMMITS, LARGEST_VALUE, Row, Table, failure, row};
use crate::store::StoreError;
use crate::store::file_system::Media;
use crate::store::high_water_mark::{Mark, Water};
use crate::store::log::{Done, OnFailure};

/// Idle time after which rows that were only noted become durable and the mark moves.
const IDLE: Duration = Duration::from_secs(1);
/// How long that may take where no second is idle: a busy mesh notes something all the time.
const BUSY: Duration = Duration::from_secs(5);
/// What stays free on the disk. After a write that found no room sled takes no other, so it is given nothing then.
const SPARE: u64 = 4 << 20;
/// Batches applied before a sync, at most.
const GROUP: usize = 256;
/// Durable groups after which the high-water mark is moved under load.
const GROUPS_PER_MARK: u64 = 64;

/// Rows to write, and whom to tell once they are durable.
pub(super) struct Job {
    pub(super) rows: Vec<Row>,
    pub(super) done: Option<Done>,
}

impl Job {
    pub(super) fn finish(self, result: Result<(), StoreError>) {
        if let Some(done) = self.done {
            done(result);
        }
    }
}

pub(super) struct Writer {
    pub(super) path: PathBuf,
    pub(super) db: sled::Db,
    pub(super) file: File,
    pub(super) trees: Vec<sled::Tree>,
    pub(super) media: Arc<dyn Media>,
    pub(super) on_failure: OnFailure,
    pub(super) queue: Receiver<Job>,
    pub(super) mark: Mark,
    pub(super) commits: u64,
    /// Rows that sled is still to be given, of each the newest.
    pub(super) pending: BTreeMap<(Table, Bytes), Option<Bytes>>,
    /// Who waits until what was written is durable.
    pub(super) waiting: Vec<Done>,
    pub(super) is_full: bool,
    pub(super) failed: Option<StoreError>,
}

impl Writer {
    pub(super) fn run(mut self) {
        let (mut noted, mut settled) = (false, Instant::now());
        loop {
            match self.queue.recv_timeout(IDLE) {
                Ok(job) => {
                    noted = self.group(job);
                    if settled.elapsed() < BUSY {
                        continue;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            noted = self.settle(noted);
            settled = Instant::now();
        }
        self.settle(noted);
        let closed = "it was closed while the disk was full";
        self.answer(&Err(StoreError::Closed(closed.into())));
    }

    /// Writes this batch and those that wait behind it; answers whether something is left that is not durable.
    fn group(&mut self, first: Job) -> bool {
        let mut next = Some(first);
        for _ in 0..GROUP {
            let Some(job) = next.take().or_else(|| self.queue.try_recv().ok()) else {
                break;
            };
            self.take(job);
        }
        if self.failed.is_some() {
            return false;
        }
        let written = match self.waiting.is_empty() {
            true => self.apply().map(|_| false),
            false => self.commit(),
        };
        self.is_left(written)
    }

    fn settle(&mut self, noted: bool) -> bool {
        if self.failed.is_some() {
            return false;
        }
        let settled = match noted {
            true => self.commit(),
            false => Ok(true),
        };
        let settled = settled.and_then(|is_durable| self.write_mark().map(|()| is_durable));
        self.is_left(settled)
    }

    /// Whether something is left that is not durable. After a failure there is nothing: it ends the writing.
    fn is_left(&mut self, is_durable: Result<bool, StoreError>) -> bool {
        match is_durable {
            Ok(is_durable) => !is_durable,
            Err(error) => {
                self.fail(&error);
                false
            }
        }
    }

    fn take(&mut self, job: Job) {
        let refused = self.failed.clone().or_else(|| too_large(&job.rows));
        if let Some(error) = refused {
            job.finish(Err(error));
            return;
        }
        let rows = job.rows.into_iter();
        self.pending
            .extend(rows.map(|row| ((row.table, row.key), row.value)));
        self.waiting.extend(job.done);
    }

    /// Hands the pending rows to sled. Answers whether it has all of them, and may write them: without room they wait.
    fn apply(&mut self) -> Result<bool, StoreError> {
        while self.has_room() {
            let Some(((table, key), value)) = self.pending.pop_first() else {
                return Ok(true);
            };
            let tree = &self.trees[table as usize];
            let written = match value {
                Some(value) => tree.insert(&key, row::encode(table, &key, &value)),
                None => tree.remove(&key),
            };
            written.map_err(|e| failure(&self.path, "write a row of", e))?;
        }
        Ok(false)
    }

    fn has_room(&mut self) -> bool {
        let is_full = matches!(self.media.free(&self.path), Ok(free) if free < SPARE);
        let was_full = std::mem::replace(&mut self.is_full, is_full);
        if is_full && !was_full {
            tracing::warn!(path = %self.path.display(), "the disk is full; database writes are blocked until space is freed");
        }
        !is_full
    }

    /// Makes everything so far durable, and answers who waits for that: sled's flush writes, the sync after it makes it last. Answers
    /// whether it did: without room nothing is written.
    fn commit(&mut self) -> Result<bool, StoreError> {
        if !self.apply()? {
            return Ok(false);
        }
        let commits = self.commits + 1;
        let value = row::encode(Table::Meta, COMMITS, &commits.to_le_bytes());
        self.trees[Table::Meta as usize]
            .insert(COMMITS, value)
            .map_err(|e| failure(&self.path, "write a row of", e))?;
        self.db
            .flush()
            .map_err(|e| failure(&self.path, "flush", e))?;
        self.media
            .sync_data(&self.file)
            .map_err(|e| StoreError::io("sync", &self.path, e))?;
        self.commits = commits;
        if commits.is_multiple_of(GROUPS_PER_MARK) {
            self.write_mark()?;
        }
        self.answer(&Ok(()));
        Ok(true)
    }

    fn answer(&mut self, result: &Result<(), StoreError>) {
        for done in self.waiting.drain(..) {
            done(result.clone());
        }
    }

    fn write_mark(&mut self) -> Result<(), StoreError> {
        self.mark.write(Water {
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
        self.answer(&Err(error.clone()));
        (self.on_failure.0)(error);
    }
}

fn too_large(rows: &[Row]) -> Option<StoreError> {
    let is_large = |row: &&Row| row.value.as_ref().is_some_and(|v| v.len() > LARGEST_VALUE);
    let large = rows.iter().find(is_large)?;
    let table = large.table.name();
    Some(StoreError::Refused(format!(
        "a row of table {table} is larger than {LARGEST_VALUE} bytes"
    )))
}
