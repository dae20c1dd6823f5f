//! Prunes the issuance archive by age and by size.
//!
//! Records go only from the front, so that the remaining chain verifies. The record of an unexpired
//! certificate never goes, because revocation needs it, and so may exceed the limit.

use std::sync::atomic::Ordering::Relaxed;

use super::issuance_archive::{BATCH_SIZE, read_records};
use super::state_machine::issuance_row;
use crate::Raft;
use crate::core::RaftNode;
use controller_model::IssuanceRecord;
use controller_store::table::{Row, Table};

/// The part of the disk that records may use. With tens of thousands of pod starts a day, three
/// months of them would otherwise fill it and block all writes, including certificate issuance.
const DISK_PERCENT: u64 = 40;

/// The size of a controller's issuance archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveUsage {
    pub records: u64,
    /// The space that the records take on disk.
    pub bytes: u64,
    /// `None` if the size of the disk cannot be read.
    pub limit_bytes: Option<u64>,
    /// The records that the limit has removed before their retention ended, since the start.
    pub pruned_early: u64,
}

impl Raft {
    /// Returns the size of this controller's issuance archive.
    pub fn archive_usage(&self) -> ArchiveUsage {
        let core = self.core();
        let table = core.map(|core| core.stores.tables.usage(Table::Issuance));
        let table = table.unwrap_or_default();
        let disk_share = || Some(self.disk_space()?.total / 100 * DISK_PERCENT);
        ArchiveUsage {
            records: table.rows,
            bytes: table.disk_bytes(),
            limit_bytes: self.0.settings.issuance_max_bytes.or_else(disk_share),
            pruned_early: self.0.records_pruned_early.load(Relaxed),
        }
    }

    /// Returns the number of the oldest record that fits on disk, given `issued` records in total.
    pub(super) fn first_record_to_retain(&self, issued: u64) -> u64 {
        let usage = self.archive_usage();
        let record_bytes = usage.bytes.div_ceil(usage.records.max(1)).max(1);
        let max_records = usage.limit_bytes.unwrap_or(u64::MAX) / record_bytes;
        issued.saturating_sub(max_records) + 1
    }

    /// Prunes records that are past retention, and expired records numbered below `first`. Returns
    /// whether any were pruned.
    pub(crate) async fn prune_records(&self, core: &RaftNode, first: u64) -> std::io::Result<bool> {
        let now = self.0.state.borrow().time_seconds();
        let cutoff = now.saturating_sub_unsigned(self.0.settings.issuance_retention.as_secs());
        let is_past_retention = |record: &IssuanceRecord| record.not_after < cutoff;
        let is_prunable = |record: &&IssuanceRecord| {
            is_past_retention(record) || (record.number < first && record.not_after < now)
        };
        let front = read_records(core, 0, 1).await?;
        if !front.iter().any(|record| is_prunable(&record)) {
            return Ok(false);
        }
        let mut deletions = Vec::new();
        let mut early = 0;
        let oldest = read_records(core, 0, BATCH_SIZE).await?;
        for record in oldest.iter().take_while(is_prunable) {
            early += u64::from(!is_past_retention(record));
            deletions.push(Row {
                value: None,
                ..issuance_row(record)
            });
        }
        let earlier = self.0.records_pruned_early.fetch_add(early, Relaxed);
        if early > 0 && earlier == 0 {
            tracing::warn!(
                "not enough disk space to retain certificate records for `keepIssuance`; the \
                 oldest records are removed from the issuance log early. Use a larger disk to \
                 retain more"
            );
        }
        core.stores.tables.write_deferred(deletions);
        Ok(true)
    }
}
