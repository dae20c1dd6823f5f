//! Encodes a backup: the state and the issuance archive. It is streamed from memory, so it needs
//! neither free space nor intact files on the controller's disk.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use xds_api::snapshot_file::SnapshotEncoder;

use crate::storage::issuance_archive::{BATCH_SIZE, scan_records};
use crate::storage::state_machine::{run_blocking, snapshot_header};
use crate::types::log_id;
use crate::{Consistency, Raft};
use controller_core::consensus::ConsensusError;
use controller_model::{IssuanceRecord, State};
use controller_store::log::Position;
use controller_store::snapshot::SnapshotHeader;
use controller_store::table::Tables;

const CHUNK_BYTES: usize = 256 << 10;
/// A client that stops reading holds a thread and a version of the state for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The contents of a backup.
#[derive(Debug)]
pub struct Backup {
    pub state: Arc<State>,
    /// Whether it may lack acknowledged writes, because no quorum confirmed it.
    pub is_stale: bool,
    /// The newest issuance record that it lacks, unless that one has been pruned.
    pub last_missing_record: Option<u64>,
    /// The archived records that it includes.
    archived: Range<u64>,
    header: SnapshotHeader,
    tables: Arc<Tables>,
}

impl Raft {
    /// Returns every write that was acknowledged before the call or, without a quorum, the local
    /// state.
    pub async fn backup(&self) -> Result<Backup, ConsensusError> {
        let core = self.require_core()?;
        let confirmed = self.read(Consistency::Consistent).await;
        self.require_data()?;
        if let Err(reason) = &confirmed {
            tracing::warn!(why = %reason, "saving a snapshot that may lack the latest writes");
        }
        let state = self.0.state.borrow().clone();
        // A quiet mesh rarely takes a local snapshot otherwise, and would replay a long log.
        if self.missing_files().await.is_empty() {
            core.engine.trigger().snapshot().await.ok();
        }
        // A restore starts a new log, for which only the index must be exact.
        let metrics = core.metrics();
        let position = Position {
            term: metrics.current_term,
            leader: core.node,
            index: state.log_index(),
        };
        let first_live = state.issuance().first_live();
        let restored_after = state.issuance().restored_after();
        // Read before the scan, because a refill clears the marker when it adds older records.
        let may_lack_oldest = core.stores.incomplete.is_set();
        let tables = core.stores.tables.clone();
        let scanning = run_blocking(move || find_archived(&tables, first_live, restored_after));
        // The state matters more than the archive, so an unreadable one is omitted.
        let (archived, has_gap) = scanning.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the issuance archive; the backup omits it");
            (first_live..first_live, true)
        });
        let lacks_records = archived.start > 1 && (has_gap || may_lack_oldest);
        Ok(Backup {
            last_missing_record: lacks_records.then_some(archived.start - 1),
            archived,
            header: snapshot_header(
                &self.0.settings.cluster,
                &state,
                Some(log_id(position)),
                &metrics.membership_config,
            ),
            state,
            is_stale: confirmed.is_err(),
            tables: core.stores.tables.clone(),
        })
    }
}

impl Backup {
    /// Encodes the backup on a blocking thread. An incomplete stream ends with an error.
    pub fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> {
        let (sender, chunks) = mpsc::channel(1);
        let output = BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(sender));
        let encoding = tokio::task::spawn_blocking(move || self.write_to(output));
        stream::try_unfold(
            (chunks, encoding),
            async |(mut chunks, encoding)| match chunks.recv().await {
                Some(chunk) => Ok(Some((chunk, (chunks, encoding)))),
                None => encoding.await?.map(|()| None),
            },
        )
    }

    pub(crate) fn write_to(&self, output: impl Write) -> io::Result<()> {
        let mut scanned = Ok(());
        let mut encoder = SnapshotEncoder::new(output, &self.header.encode())?;
        let archive = scan(&self.tables, self.archived.clone(), &mut scanned);
        for chunk in self.state.encode_backup(archive) {
            encoder.write(&chunk)?;
        }
        scanned?;
        encoder.finish()
    }
}

/// Returns the archived records that lead up to `end` without a gap, and whether records are
/// missing before them. The gap of a restored backup does not count: its series has those records.
fn find_archived(tables: &Tables, end: u64, restored_after: u64) -> io::Result<(Range<u64>, bool)> {
    let mut run = end..end;
    let mut found = 0;
    let mut scanned = Ok(());
    for record in scan(tables, 0..end, &mut scanned) {
        if record.number != run.end {
            run.start = record.number;
        }
        run.end = record.number + 1;
        found += 1;
    }
    scanned?;
    if run.end != end {
        run = end..end;
    }
    let has_gap = run.end - run.start < found && run.start > restored_after + 1;
    Ok((run, has_gap))
}

/// Reads archived records in order. An error ends them, and is stored in `outcome`.
fn scan(
    tables: &Tables,
    mut numbers: Range<u64>,
    outcome: &mut io::Result<()>,
) -> impl Iterator<Item = IssuanceRecord> {
    let batches = std::iter::from_fn(move || {
        let mut batch = scan_records(tables, numbers.next()?, BATCH_SIZE)
            .map_err(|error| *outcome = Err(error))
            .ok()?;
        numbers.start = batch.last()?.number + 1;
        batch.retain(|record| record.number < numbers.end);
        Some(batch)
    });
    batches.flatten()
}

struct ChunkSender(mpsc::Sender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sending = self
            .0
            .send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT);
        Handle::current()
            .block_on(sending)
            .map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
