//! Streams a snapshot into a file. With the issuance log, it can be larger than a backup job's
//! memory, and take longer than `--timeout`, which therefore bounds only each pause.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use cli_core::util::stream::next_message;
use tempfile::NamedTempFile;
use tonic::{Status, Streaming};
use xds_api::generated::maille::v1 as api;
use xds_api::mesh_version::{SNAPSHOT_KEY_HEADER, STALE_HEADER};
use xds_api::snapshot_file::{LOG_INDEX_HEADER, MISSING_RECORDS_HEADER};

use super::{partial, series};

/// A rolling restart can interrupt a transfer more than once.
const MAX_ATTEMPTS: u32 = 3;
/// How many snapshots that lack records are declined, in order to ask the other controllers of
/// three.
const MAX_DECLINED: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    Any,
    /// A quorum must confirm that the snapshot has all acknowledged writes.
    Confirmed,
}

/// A controller's description of its snapshot.
pub(super) struct SnapshotMetadata {
    /// Whether it may lack acknowledged writes.
    pub(super) is_stale: bool,
    /// See [`series::prefix`].
    pub(super) series: String,
    /// The index of its last log entry, or 0 if the controller does not report it.
    pub(super) log_index: u64,
    /// The newest issuance record that it lacks, unless that one has been pruned.
    pub(super) last_missing_record: Option<u64>,
}

/// A snapshot that was received to its end.
pub(super) struct Transfer {
    pub(super) bytes: u64,
    /// The synced file, unless it did not fit.
    pub(super) file: Result<NamedTempFile, SpaceShortage>,
}

pub(super) struct SpaceShortage {
    /// The bytes that did not fit. A file system that reports errors late makes this too low.
    pub(super) bytes: u64,
    pub(super) error: io::Error,
}

#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error(transparent)]
    Stream(#[from] Status),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// Downloads a snapshot to a partial file in `directory`.
pub(super) async fn download(
    cluster: &Cluster,
    directory: &Path,
    freshness: Freshness,
) -> Outcome<(SnapshotMetadata, Transfer)> {
    let context = match freshness {
        Freshness::Any => "cannot save a snapshot",
        Freshness::Confirmed => "cannot save a backup",
    };
    let declined = Cell::new(0);
    let request = async |client: Client| {
        let (metadata, chunks) = open(client.clone(), freshness).await?;
        // Without a quorum, each attempt is slow, and the snapshot may be urgent.
        let is_declinable = metadata.last_missing_record.is_some() && !metadata.is_stale;
        if is_declinable && declined.get() < MAX_DECLINED && !are_records_lost(client).await {
            declined.set(declined.get() + 1);
            return Err(Status::unavailable("the controller lacks issuance records"));
        }
        Ok((metadata, chunks))
    };
    let mut attempt = 1;
    loop {
        let (metadata, chunks) = cluster.call(&request).await.rpc_context(context)?;
        match receive(chunks, directory, cluster.timeout()).await {
            Ok(transfer) => return Ok((metadata, transfer)),
            Err(ReceiveError::Stream(_)) if attempt < MAX_ATTEMPTS => attempt += 1,
            Err(ReceiveError::Stream(status)) => return Err(status).rpc_context(context),
            Err(ReceiveError::File(error)) => {
                return Err(error).context(format!("cannot write to {}", directory.display()));
            }
        }
    }
}

async fn open(
    mut client: Client,
    freshness: Freshness,
) -> Result<(SnapshotMetadata, Streaming<api::SnapshotChunk>), Status> {
    let mut incarnation = 0;
    if freshness == Freshness::Confirmed {
        let members = client.members(api::MembersRequest {}).await?.into_inner();
        incarnation = members.state.unwrap_or_default().incarnation;
    }
    let response = client.save_snapshot(api::SaveSnapshotRequest {}).await?;
    let is_stale = response.metadata().contains_key(STALE_HEADER);
    if is_stale && freshness == Freshness::Confirmed {
        return Err(Status::unavailable(
            "the controller cannot reach a quorum; `maille snapshot save` works without one",
        ));
    }
    let header = |name: &str| response.metadata().get(name)?.to_str().ok();
    let number = |name: &str| header(name)?.parse::<u64>().ok();
    let metadata = SnapshotMetadata {
        is_stale,
        series: series::prefix(incarnation, header(SNAPSHOT_KEY_HEADER).unwrap_or_default()),
        log_index: number(LOG_INDEX_HEADER).unwrap_or(0),
        last_missing_record: number(MISSING_RECORDS_HEADER),
    };
    Ok((metadata, response.into_inner()))
}

/// Returns whether the controller knows that no other one has the records that it lacks.
async fn are_records_lost(mut client: Client) -> bool {
    let health = client.health(api::HealthRequest::default()).await;
    let missing = health.ok().and_then(|it| it.into_inner().missing_records);
    missing.is_some_and(|missing| missing.is_lost)
}

/// Writes the chunks to a new partial file.
///
/// If the disk fills up, the file is deleted and the rest is only counted, so that the caller knows
/// how much space to free.
async fn receive(
    mut chunks: Streaming<api::SnapshotChunk>,
    directory: &Path,
    timeout: Duration,
) -> Result<Transfer, ReceiveError> {
    let mut file = partial::create(directory);
    let mut bytes = 0;
    let mut written = 0;
    while file.as_ref().err().is_none_or(partial::is_out_of_space) {
        let Some(chunk) = next_message(&mut chunks, timeout).await? else {
            break;
        };
        bytes += chunk.data.len() as u64;
        if let Ok(partial) = &mut file {
            let result = partial.as_file_mut().write_all(&chunk.data);
            written = partial.as_file().metadata()?.len();
            file = result.and(file);
        }
    }
    let file = match file.and_then(|file| file.as_file().sync_all().map(|()| file)) {
        Ok(file) => Ok(file),
        Err(error) if partial::is_out_of_space(&error) => Err(SpaceShortage {
            bytes: bytes.saturating_sub(written),
            error,
        }),
        Err(error) => return Err(error.into()),
    };
    Ok(Transfer { bytes, file })
}
