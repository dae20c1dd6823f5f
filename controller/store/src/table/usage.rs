//! The size of each table. sled's file mixes all tables with free space, and rarely shrinks, so its
//! length cannot tell how many rows must go.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Table;

/// sled's framing of a row, and the row's part of a page's.
const ROW_OVERHEAD_BYTES: u64 = 20;
/// sled rewrites a segment of its file only once half of it is garbage.
const SPACE_AMPLIFICATION: u64 = 2;

/// The size of one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableUsage {
    pub rows: u64,
    /// The keys and the encoded values.
    pub bytes: u64,
}

impl TableUsage {
    /// Returns the space that the rows take on disk. sled's files exceed it by a few segments at
    /// most, which the test `heap` checks.
    pub const fn disk_bytes(self) -> u64 {
        SPACE_AMPLIFICATION * (self.bytes + self.rows * ROW_OVERHEAD_BYTES)
    }
}

/// The sizes of all tables. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct UsageCounts(Arc<Mutex<[TableUsage; Table::ALL.len()]>>);

impl UsageCounts {
    pub(super) fn get(&self, table: Table) -> TableUsage {
        self.0.lock()[table as usize]
    }

    pub(super) fn add(&self, table: Table, row_bytes: usize) {
        let usage = &mut self.0.lock()[table as usize];
        usage.rows += 1;
        usage.bytes += row_bytes as u64;
    }

    pub(super) fn remove(&self, table: Table, row_bytes: usize) {
        let usage = &mut self.0.lock()[table as usize];
        usage.rows = usage.rows.saturating_sub(1);
        usage.bytes = usage.bytes.saturating_sub(row_bytes as u64);
    }
}
