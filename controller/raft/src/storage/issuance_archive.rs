//! Long-term archive of certificate issuance records, beyond those in the replicated state.
//!
//! Each controller keeps every record in a local table long after the certificate expires, as disk
//! space allows. A controller that joined late or installed a snapshot backfills from its peers.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use tonic::Status;
use xds_api::maille::v1 as proto;

use super::issuance_gaps::confirm_oldest;
use super::state_machine::{issuance_row, run_blocking};
use crate::Raft;
use crate::core::RaftNode;
use crate::transport::network::with_timeout;
use crate::types::NodeId;
use controller_core::consensus::wait_throttled;
use controller_model::IssuanceRecord;
use controller_store::table::{Table, Tables};

/// Records read, fetched or pruned per batch.
pub(crate) const BATCH_SIZE: usize = 1024;
/// Delay between batches while there is work.
const BATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How often to prune while nothing is issued. Records are retained for months.
const IDLE_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Delay after a failed batch, including one that needs an unreachable peer.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Timeout for fetching one batch from a peer.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Consecutive records from the other members.
#[derive(Default)]
struct FetchedRecords {
    records: Vec<IssuanceRecord>,
    /// Whether a member knows that the records before its oldest one were pruned, and not lost.
    is_oldest_confirmed: bool,
}

/// Prunes and backfills the archive until the stage stops.
pub(crate) async fn run(raft: Raft, core: Arc<RaftNode>) {
    let stopping = raft.0.stage.stopping();
    let mut state = raft.state();
    let (mut next, mut issued) = (1, 0);
    loop {
        let step = async {
            let first = raft.first_record_to_retain(issued);
            let pruned = raft.prune_records(&core, first).await?;
            // Whatever came before a pruned record would have been pruned too.
            if pruned {
                confirm_oldest(&core).await?;
            }
            let remaining = first.max(next)..issued + 1;
            let reached = raft.backfill_records(&core, remaining).await?;
            Ok::<_, std::io::Error>((reached, pruned))
        };
        let (delay, is_idle) = match step.await {
            Ok((reached, pruned)) => {
                let advanced = std::mem::replace(&mut next, reached) != reached;
                (BATCH_INTERVAL, !advanced && !pruned)
            }
            Err(error) => {
                tracing::debug!(%error, next, "issuance log maintenance failed; retrying later");
                (RETRY_DELAY, false)
            }
        };
        let wait = async {
            if is_idle {
                let more = wait_throttled(&mut state, |state| state.issuance().count() >= next);
                drop(tokio::time::timeout(IDLE_INTERVAL, more).await);
            }
            // New records reach the table slightly later than the state.
            let issued = state.borrow().issuance().count();
            tokio::time::sleep(delay).await;
            issued
        };
        tokio::select! {
            () = stopping.cancelled() => return,
            count = wait => issued = count,
        }
    }
}

impl Raft {
    /// Checks the next batch of `next` and fills a gap from peers. All earlier records that any
    /// member has are already present. Returns the number to continue from.
    async fn backfill_records(&self, core: &RaftNode, next: Range<u64>) -> std::io::Result<u64> {
        if next.is_empty() {
            return Ok(next.start);
        }
        let local = read_records(core, next.start, BATCH_SIZE).await?;
        // After a start, the backfill reads every record in the background.
        evict_older_pages(core, &local).await?;
        let missing = next.start..local.first().map_or(next.end, |record| record.number);
        if missing.is_empty() {
            if next.start == 1 {
                confirm_oldest(core).await?;
            }
            core.archive_gaps.lock().pending = Some(missing);
            return Ok(next.start + contiguous_len(&local) as u64);
        }
        core.archive_gaps.lock().pending = Some(missing.clone());
        let response = self.fetch_records(core, &missing).await;
        let response = response.map_err(std::io::Error::other)?;
        let fetched = response.records;
        let found = fetched.first().map_or(missing.end, |first| first.number);
        let reached = fetched.last().map_or(missing.end, |last| last.number + 1);
        if !fetched.is_empty() {
            tracing::info!(
                ?missing,
                reached,
                "fetched issuance log records from another controller"
            );
        }
        core.stores
            .tables
            .write_deferred(fetched.iter().map(issuance_row).collect());
        if found == 1 || response.is_oldest_confirmed {
            confirm_oldest(core).await?;
        }
        let mut gaps = core.archive_gaps.lock();
        gaps.pending = Some(reached..missing.end);
        if missing.start < found {
            gaps.lost = missing.start..found;
        }
        Ok(reached)
    }

    /// Fetches the earliest contiguous run of `missing` that any other member has. Fails if an
    /// unreachable member might have an earlier record.
    async fn fetch_records(
        &self,
        core: &RaftNode,
        missing: &Range<u64>,
    ) -> Result<FetchedRecords, Status> {
        let others = core.other_members();
        let requests = others.map(|id| self.fetch_records_from(core, id, missing.start));
        let first_number =
            |records: &[IssuanceRecord]| records.first().map_or(u64::MAX, |first| first.number);
        let mut fetched = FetchedRecords::default();
        let mut failure = None;
        for response in join_all(requests).await {
            match response {
                Ok(other) => {
                    fetched.is_oldest_confirmed |= other.is_oldest_confirmed;
                    if first_number(&other.records) < first_number(&fetched.records) {
                        fetched.records = other.records;
                    }
                }
                Err(status) => failure = Some(status),
            }
        }
        let records = &mut fetched.records;
        if let Some(status) = failure
            && first_number(records) > missing.start
        {
            return Err(status);
        }
        records.truncate(contiguous_len(records));
        records.retain(|record| missing.contains(&record.number));
        Ok(fetched)
    }

    async fn fetch_records_from(
        &self,
        core: &RaftNode,
        node: NodeId,
        from: u64,
    ) -> Result<FetchedRecords, Status> {
        let link = core.link(node);
        let mut link =
            link.ok_or_else(|| Status::not_found("the controller is no longer a member"))?;
        let request = proto::IssuedHereRequest {
            envelope: Some(link.envelope),
            from,
        };
        let response = with_timeout(RPC_TIMEOUT, link.client.issued_here(request)).await?;
        let records = response.records.into_iter().map(IssuanceRecord::decode);
        let records = records.collect::<Result<_, _>>();
        Ok(FetchedRecords {
            records: records.map_err(|error| Status::internal(error.to_string()))?,
            is_oldest_confirmed: !response.may_lack_oldest,
        })
    }
}

/// Reads up to `limit` local records, starting at number `from`.
pub(super) async fn read_records(
    core: &RaftNode,
    from: u64,
    limit: usize,
) -> std::io::Result<Vec<IssuanceRecord>> {
    let tables = core.stores.tables.clone();
    run_blocking(move || scan_records(&tables, from, limit)).await
}

/// Frees the memory of the records that were read before `records`.
async fn evict_older_pages(core: &RaftNode, records: &[IssuanceRecord]) -> std::io::Result<()> {
    let tables = core.stores.tables.clone();
    let keys = Vec::from_iter(records.iter().map(|record| record.number.to_be_bytes()));
    run_blocking(move || Ok(tables.evict(Table::Issuance, keys.iter())?)).await
}

/// Like [`read_records`], but blocks.
pub(crate) fn scan_records(
    tables: &Tables,
    from: u64,
    limit: usize,
) -> std::io::Result<Vec<IssuanceRecord>> {
    let rows = tables.scan(Table::Issuance, &from.to_be_bytes(), limit)?;
    let records = rows.into_iter().map(|(_, row)| IssuanceRecord::decode(row));
    Ok(records.collect::<Result<Vec<_>, _>>()?)
}

pub(crate) async fn read_batch(core: &RaftNode, from: u64) -> std::io::Result<Vec<IssuanceRecord>> {
    read_records(core, from, BATCH_SIZE).await
}

/// Encodes records for a peer RPC.
pub(crate) fn encode_records(records: &[IssuanceRecord]) -> Vec<Bytes> {
    let encoded = records.iter().map(|record| record.encode_to_vec().into());
    encoded.collect()
}

/// Returns the number of consecutively numbered records at the start of `records`.
fn contiguous_len(records: &[IssuanceRecord]) -> usize {
    let Some(first) = records.first() else {
        return 0;
    };
    let numbered = records.iter().zip(first.number..);
    numbered
        .take_while(|(record, number)| record.number == *number)
        .count()
}
