//! The in-memory log index: the positions of all live entries, and a cache of recent payloads.

use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use super::segment::RecordLocation;
use super::{Entry, LogState, Position, Vote, segment};
use crate::StoreError;

/// The entries that are neither purged nor truncated.
#[derive(Debug, Default)]
pub(super) struct LogIndex {
    slots: VecDeque<Slot>,
    purged: Option<Position>,
    vote: Option<Vote>,
    cached_bytes: usize,
    cache_limit: usize,
    /// Slots before this offset have no payload in memory.
    evicted: usize,
}

/// One live entry.
#[derive(Debug, Clone)]
pub(super) struct Slot {
    position: Position,
    kind: u8,
    payload: Option<Bytes>,
    /// Set once the entry is written.
    location: Option<RecordLocation>,
}

impl LogIndex {
    pub(super) fn new(cache_limit: usize) -> Self {
        Self {
            cache_limit,
            ..Self::default()
        }
    }

    pub(super) fn lock(index: &Mutex<Self>) -> MutexGuard<'_, Self> {
        index.lock()
    }

    pub(super) fn state(&self) -> LogState {
        LogState {
            purged: self.purged,
            last: self.last(),
            vote: self.vote,
        }
    }

    fn last(&self) -> Option<Position> {
        self.slots.back().map(|slot| slot.position).or(self.purged)
    }

    pub(super) fn set_vote(&mut self, vote: Vote) {
        self.vote = Some(vote);
    }

    pub(super) fn set_purged(&mut self, purged: Option<Position>) {
        self.purged = purged;
    }

    /// Returns the first index, or `None` if the log is empty.
    pub(super) fn first(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.position.index)
    }

    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), StoreError> {
        for entry in entries {
            let payload = Some(entry.payload.clone());
            self.push(entry.position, entry.kind, payload, None)?;
        }
        Ok(())
    }

    /// Adds an entry. Rejects a gap, because Raft assumes that all entries before the last exist.
    pub(super) fn push(
        &mut self,
        position: Position,
        kind: u8,
        payload: Option<Bytes>,
        location: Option<RecordLocation>,
    ) -> Result<(), StoreError> {
        if let Some(last) = self.last()
            && position.index != last.index + 1
        {
            return Err(StoreError::Rejected(format!(
                "entry {} would leave a gap in the log, which ends at entry {}",
                position.index, last.index
            )));
        }
        self.cached_bytes += payload.as_ref().map_or(0, Bytes::len);
        self.slots.push_back(Slot {
            position,
            kind,
            payload,
            location,
        });
        self.evict();
        Ok(())
    }

    /// Records where an entry was written, unless it has been replaced since.
    pub(super) fn set_location(&mut self, position: Position, location: RecordLocation) {
        if let Some(offset) = self.offset(position.index)
            && self.slots[offset].position == position
        {
            self.slots[offset].location = Some(location);
        }
    }

    /// Evicts the oldest payloads that are already on disk.
    pub(super) fn evict(&mut self) {
        while self.cached_bytes > self.cache_limit && self.evicted < self.slots.len() {
            let slot = &mut self.slots[self.evicted];
            if slot.location.is_none() {
                return;
            }
            self.cached_bytes -= slot.payload.take().map_or(0, |p| p.len());
            self.evicted += 1;
        }
    }

    pub(super) fn truncate(&mut self, from: u64) {
        while let Some(slot) = self.slots.pop_back() {
            if slot.position.index < from {
                self.slots.push_back(slot);
                break;
            }
            self.cached_bytes -= slot.payload.map_or(0, |p| p.len());
        }
        self.evicted = self.evicted.min(self.slots.len());
    }

    pub(super) fn purge(&mut self, position: Position) {
        while let Some(slot) = self.slots.pop_front() {
            if slot.position.index > position.index {
                self.slots.push_front(slot);
                break;
            }
            self.cached_bytes -= slot.payload.map_or(0, |p| p.len());
            self.evicted = self.evicted.saturating_sub(1);
        }
        if self
            .purged
            .is_none_or(|purged| purged.index < position.index)
        {
            self.purged = Some(position);
        }
    }

    /// Returns the oldest segment that contains a live entry.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        Some(self.slots.front()?.location?.segment)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    fn offset(&self, index: u64) -> Option<usize> {
        let first = self.first()?;
        let offset = usize::try_from(index.checked_sub(first)?).ok()?;
        (offset < self.slots.len()).then_some(offset)
    }

    /// Returns the slots in `range`, up to about `limit_bytes`.
    pub(super) fn find(&self, range: Range<u64>, limit_bytes: usize) -> Vec<Slot> {
        let Some(first) = self.first() else {
            return Vec::new();
        };
        let start = range.start.max(first);
        let end = range.end.min(first + self.slots.len() as u64);
        let mut found = Vec::new();
        let mut bytes = 0;
        for index in start..end {
            let slot = &self.slots[(index - first) as usize];
            bytes += slot.bytes();
            if bytes > limit_bytes && !found.is_empty() {
                break;
            }
            found.push(slot.clone());
        }
        found
    }

    /// Iterates over the positions in order, for validation.
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> + '_ {
        self.slots.iter().map(|slot| slot.position)
    }
}

impl Slot {
    pub(super) fn position(&self) -> Position {
        self.position
    }

    fn bytes(&self) -> usize {
        match (&self.payload, self.location) {
            (Some(payload), _) => payload.len(),
            (None, Some(location)) => location.length as usize,
            (None, None) => 0,
        }
    }

    /// Loads the entry from the cache or from its segment.
    pub(super) fn load(self, path: &Path) -> Result<Entry, StoreError> {
        let payload = match (self.payload, self.location) {
            (Some(payload), _) => payload,
            (None, Some(location)) => segment::read_entry(path, location, self.position)?.payload,
            (None, None) => Bytes::new(),
        };
        Ok(Entry {
            position: self.position,
            kind: self.kind,
            payload,
        })
    }
}
