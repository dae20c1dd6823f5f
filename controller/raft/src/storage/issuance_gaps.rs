//! Tells the issuance records that a controller lacks from those that have been pruned.
//!
//! Pruning removes only the oldest records, so a gap between two records is always a lack. The
//! records before the oldest one are lacking as long as the tables are marked as incomplete.

use std::io;
use std::ops::Range;
use std::time::Duration;

use tokio::time::timeout;
use xds_api::maille::v1::MissingRecords;

use super::issuance_archive::scan_records;
use super::log_store::{completion, wait};
use super::state_machine::run_blocking;
use crate::Raft;
use crate::core::{RaftNode, Stores};

/// A full disk delays a sync of the tables without limit. The caller tries again later.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The latest gaps that the backfill has found. They may have been pruned or filled since.
#[derive(Debug, Clone, Default)]
pub(crate) struct ArchiveGaps {
    /// The records that are being fetched, or `None` until the archive has been examined.
    pub(crate) pending: Option<Range<u64>>,
    /// The records that no member has.
    pub(crate) lost: Range<u64>,
}

impl Raft {
    /// Returns the records that this controller is still fetching, or else the newest lost ones.
    pub async fn missing_records(&self) -> Option<MissingRecords> {
        let core = self.core()?;
        let state = self.0.state.borrow().clone();
        let first_live = state.issuance().first_live();
        let ArchiveGaps { pending, lost } = core.archive_gaps.lock().clone();
        let finding = run_blocking(move || {
            let pending = match pending {
                Some(pending) => pending,
                None => 1..first_number(&core.stores, 0)?.unwrap_or(first_live),
            };
            for (gap, is_lost) in [(pending, false), (lost, true)] {
                let gap = gap.start..gap.end.min(first_live);
                // An older backup has a gap that the newest one of its series fills.
                let is_from_restore = is_lost
                    && gap.end <= state.issuance().restored_after() + 1
                    && !core.stores.incomplete.is_set();
                if !is_from_restore && is_lacking(&core.stores, &gap)? {
                    return Ok(Some(MissingRecords {
                        first: gap.start,
                        last: gap.end - 1,
                        is_lost,
                    }));
                }
            }
            Ok(None)
        });
        finding.await.ok().flatten()
    }
}

fn is_lacking(stores: &Stores, gap: &Range<u64>) -> io::Result<bool> {
    if gap.is_empty() || first_number(stores, gap.end - 1)? == Some(gap.end - 1) {
        return Ok(false);
    }
    let follows_a_record = first_number(stores, 0)?.is_some_and(|oldest| oldest < gap.start);
    Ok(follows_a_record || stores.incomplete.is_set())
}

/// Returns the number of the first archived record from `from` on.
fn first_number(stores: &Stores, from: u64) -> io::Result<Option<u64>> {
    let records = scan_records(&stores.tables, from, 1)?;
    Ok(records.first().map(|record| record.number))
}

/// Records that no record before the oldest archived one is lost.
pub(super) async fn confirm_oldest(core: &RaftNode) -> io::Result<()> {
    if !core.stores.incomplete.is_set() {
        return Ok(());
    }
    // Otherwise, a crash could leave neither the fetched records nor the marker.
    let (done, result) = completion();
    core.stores.tables.write(Vec::new(), done);
    timeout(SYNC_TIMEOUT, wait(result)).await??;
    let marker = core.stores.incomplete.clone();
    run_blocking(move || Ok(marker.clear()?)).await
}
