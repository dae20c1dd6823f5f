//! A snapshot that the leader sends: onto the disk piece by piece, and read once before it is taken in.

use bytes::Bytes;
use tonic::{Status, Streaming};
use xds_api::maille::v1 as proto;

use crate::store::StoreError;
use crate::store::snapshot::{Receiver, Snapshots, Unpublished};

/// Takes in what follows the header.
pub(super) async fn receive(
    snapshots: &Snapshots,
    mut parts: Streaming<proto::SnapshotPart>,
) -> Result<Unpublished, Status> {
    let mut receiver = snapshots.receive().map_err(failed)?;
    while let Some(part) = parts.message().await? {
        let admitted = snapshots.admit(part.data.len() as u64);
        admitted.map_err(failed)?;
        receiver = write_piece(receiver, part.data).await?;
    }
    verified(receiver.finish().map_err(failed)?).await
}

/// What has come, if it can be read: openraft ends a controller that cannot take a snapshot in.
async fn verified(received: Unpublished) -> Result<Unpublished, Status> {
    let read = tokio::task::spawn_blocking(move || received.verify().map(|()| received)).await;
    let read = read.map_err(|error| Status::internal(error.to_string()))?;
    read.map_err(|error| {
        let why = match error {
            StoreError::Damaged { what, .. } => what,
            other => other.full_text(),
        };
        tracing::error!(
            why,
            "cannot read the snapshot from the leader; if it is corrupt, check the leader's disk"
        );
        // The leader pauses before it sends the next.
        Status::failed_precondition(format!("cannot read the snapshot: {why}"))
    })
}

async fn write_piece(mut receiver: Receiver, data: Bytes) -> Result<Receiver, Status> {
    let written =
        tokio::task::spawn_blocking(move || receiver.write(&data).map(|()| receiver)).await;
    let written = written.map_err(|error| Status::internal(error.to_string()))?;
    written.map_err(failed)
}

/// What the leader is told. Where there is no room it pauses before it sends the next.
fn failed(error: StoreError) -> Status {
    if !error.is_full() {
        return Status::internal(error.full_text());
    }
    tracing::warn!(
        error = error.full_text(),
        "the snapshot from the leader does not fit on the disk; free up space. Until then, this controller's configuration is stale"
    );
    Status::resource_exhausted(error.full_text())
}
