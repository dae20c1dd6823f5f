//! A faulty log that acknowledges an append immediately and writes it later.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use controller_store::StoreError;
use controller_store::log::{Completion, Entry, LogEngine, LogState, Position, SegmentLog, Vote};

use crate::stall::Stall;

/// How long acknowledged entries stay in memory, outside a stall.
const WRITE_DELAY: Duration = Duration::from_millis(200);

/// A log that acknowledges appends before they are durable.
#[derive(Debug)]
pub struct EarlyLog(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    log: SegmentLog,
    /// Entries that are acknowledged but not yet written. They follow those in the log.
    entries: Mutex<Vec<Entry>>,
}

impl EarlyLog {
    /// Wraps `log` and starts the thread that writes to it.
    pub fn new(log: SegmentLog, stall: Stall) -> Self {
        let shared = Arc::new(Shared {
            log,
            entries: Mutex::default(),
        });
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || write_late(&weak, &stall));
        Self(shared)
    }
}

fn write_late(shared: &Weak<Shared>, stall: &Stall) {
    while let Some(shared) = shared.upgrade() {
        if let Err(error) = shared.flush(&mut shared.entries()) {
            eprintln!("the late write failed: {error}");
            return;
        }
        drop(shared);
        std::thread::sleep(WRITE_DELAY);
        stall.wait();
    }
}

impl Shared {
    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries
            .lock()
            .expect("the entries mutex is not poisoned")
    }

    fn flush(&self, entries: &mut Vec<Entry>) -> Result<(), StoreError> {
        if entries.is_empty() {
            return Ok(());
        }
        // The appends are already acknowledged, so ignore the completion.
        self.log.append(std::mem::take(entries), Box::new(drop))
    }
}

impl LogEngine for EarlyLog {
    fn state(&self) -> LogState {
        let entries = self.0.entries();
        let state = self.0.log.state();
        let last = entries.last().map(|entry| entry.position);
        LogState {
            last: last.or(state.last),
            ..state
        }
    }

    fn read(&self, range: Range<u64>, limit_bytes: usize) -> Result<Vec<Entry>, StoreError> {
        let entries = self.0.entries();
        let mut found = self.0.log.read(range.clone(), limit_bytes)?;
        let wanted = entries
            .iter()
            .filter(|entry| range.contains(&entry.position.index));
        for entry in wanted {
            // The byte limit may have cut the read short, and the result must have no gap.
            let follows = found
                .last()
                .is_none_or(|last| last.position.index + 1 == entry.position.index);
            if follows {
                found.push(entry.clone());
            }
        }
        Ok(found)
    }

    fn append(&self, entries: Vec<Entry>, done: Completion) -> Result<(), StoreError> {
        self.0.entries().extend(entries);
        done(Ok(()));
        Ok(())
    }

    fn save_vote(&self, vote: Vote, done: Completion) {
        self.0.log.save_vote(vote, done);
    }

    fn truncate(&self, from: u64, done: Completion) {
        let mut entries = self.0.entries();
        match self.0.flush(&mut entries) {
            Ok(()) => self.0.log.truncate(from, done),
            Err(error) => done(Err(error)),
        }
    }

    fn purge(&self, position: Position, done: Completion) {
        let mut entries = self.0.entries();
        match self.0.flush(&mut entries) {
            Ok(()) => self.0.log.purge(position, done),
            Err(error) => done(Err(error)),
        }
    }

    fn disk_bytes(&self) -> u64 {
        self.0.log.disk_bytes()
    }
}
