//! A faulty log that stores another entry than the leader's under the same log ID.

use std::ops::Range;

use controller_store::StoreError;
use controller_store::log::{Completion, Entry, LogEngine, LogState, Position, SegmentLog, Vote};

use crate::stall::Stall;

/// The stored kinds of a blank entry and of a batch of proposals.
const BLANK: u8 = 0;
const BATCH: u8 = 1;

/// A log that replaces each batch with a blank entry during a stall.
#[derive(Debug)]
pub struct LossyLog {
    pub log: SegmentLog,
    pub stall: Stall,
}

impl LogEngine for LossyLog {
    fn state(&self) -> LogState {
        self.log.state()
    }

    fn read(&self, range: Range<u64>, limit_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        self.log.read(range, limit_bytes)
    }

    fn append(&self, mut entries: Vec<Entry>, done: Completion) -> Result<(), StoreError> {
        if self.stall.is_active() {
            for entry in entries.iter_mut().filter(|it| it.kind == BATCH) {
                entry.kind = BLANK;
                entry.payload.clear();
            }
        }
        self.log.append(entries, done)
    }

    fn save_vote(&self, vote: Vote, done: Completion) {
        self.log.save_vote(vote, done);
    }

    fn truncate(&self, from: u64, done: Completion) {
        self.log.truncate(from, done);
    }

    fn purge(&self, position: Position, done: Completion) {
        self.log.purge(position, done);
    }

    fn disk_bytes(&self) -> u64 {
        self.log.disk_bytes()
    }
}
