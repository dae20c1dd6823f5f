//! Streams a snapshot into a file. With the issuance log, it can be larger than a backup job's
//! memory, and take longer than `--timeout`, which therefore bounds only each pause.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use tonic::{Status, Streaming};
use xds_api::generated::maille::v1 as api;
use xds_api::mesh_version::{SNAPSHOT_KEY_HEADER, STALE_HEADER};

use super::retention;

/// A rolling restart can interrupt a transfer more than once.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    Any,
    /// A quorum must confirm that the snapshot has all acknowledged writes.
    Confirmed,
}

/// A complete snapshot.
pub(super) struct SnapshotDownload {
    pub(super) bytes: u64,
    /// Whether it may lack acknowledged writes.
    pub(super) is_stale: bool,
    /// See [`retention::series`].
    pub(super) series: String,
}

pub(super) async fn download(
    cluster: &Cluster,
    file: &File,
    freshness: Freshness,
) -> Outcome<SnapshotDownload> {
    let context = match freshness {
        Freshness::Any => "cannot save a snapshot",
        Freshness::Confirmed => "cannot save a backup",
    };
    let mut attempt = 1;
    loop {
        let (snapshot, chunks) = cluster
            .call(async |client| open(client, freshness).await)
            .await
            .rpc_context(context)?;
        match receive(chunks, file, cluster.timeout())
            .await
            .context("cannot write the snapshot")?
        {
            Err(_) if attempt < MAX_ATTEMPTS => attempt += 1,
            received => {
                return Ok(SnapshotDownload {
                    bytes: received.rpc_context(context)?,
                    ..snapshot
                });
            }
        }
    }
}

async fn open(
    mut client: Client,
    freshness: Freshness,
) -> Result<(SnapshotDownload, Streaming<api::SnapshotChunk>), Status> {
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
    let key_id = response
        .metadata()
        .get(SNAPSHOT_KEY_HEADER)
        .and_then(|id| id.to_str().ok());
    let series = retention::series(incarnation, key_id.unwrap_or_default());
    Ok((
        SnapshotDownload {
            bytes: 0,
            is_stale,
            series,
        },
        response.into_inner(),
    ))
}

/// Overwrites `file`, and returns its size. The inner error is that of the transfer.
async fn receive(
    mut chunks: Streaming<api::SnapshotChunk>,
    mut file: &File,
    timeout: Duration,
) -> io::Result<Result<u64, Status>> {
    file.set_len(0)?;
    file.rewind()?;
    loop {
        match tokio::time::timeout(timeout, chunks.message()).await {
            Ok(Ok(Some(chunk))) => file.write_all(&chunk.data)?,
            // A stream that is reset between two chunks can end without an error.
            Ok(Ok(None)) if matches!(chunks.trailers().await, Ok(Some(_))) => {
                return file.stream_position().map(Ok);
            }
            Ok(Err(status)) => return Ok(Err(status)),
            Ok(Ok(None)) | Err(_) => {
                return Ok(Err(Status::unavailable("the transfer was interrupted")));
            }
        }
    }
}
