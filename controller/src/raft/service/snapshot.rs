//! A snapshot that the leader sends: onto the disk piece by piece, and read once before it is taken in.

use bytes::Bytes;
use tonic::{Status, Streaming};
use xds_api::maille::v1 as proto;

use crate::store::StoreError;
use crate::store::snapshot::{PendingSnapshot, SnapshotReceiver, SnapshotStore};

/// Takes in what follows the header.
pub(super) async fn receive(
    snapshots: &SnapshotStore,
    mut parts: Streaming<proto::SnapshotPart>,
) -> Result<PendingSnapshot, Status> {
    let mut receiver = snapshots.receive().map_err(to_status)?;
    while let Some(part) = parts.message().await? {
        let admitted = snapshots.check_space(part.data.len() as u64);
        admitted.map_err(to_status)?;
        receiver = write_chunk(receiver, part.data).await?;
    }
    verify_received(receiver.finish().map_err(to_status)?).await
}

/// What has come, if it can be read: openraft ends a controller that cannot take a snapshot in.
async fn verify_received(received: PendingSnapshot) -> Result<PendingSnapshot, Status> {
    let result = tokio::task::spawn_blocking(move || received.verify().map(|()| received)).await;
    let result = result.map_err(|error| Status::internal(error.to_string()))?;
    result.map_err(|error| {
        let reason = match error {
            StoreError::Corrupt { reason: what, .. } => what,
            other => other.full_text(),
        };
        tracing::error!(
            why = reason,
            "cannot read the snapshot from the leader; if it is corrupt, check the leader's disk"
        );
        // The leader pauses before it sends the next.
        Status::failed_precondition(format!("cannot read the snapshot: {reason}"))
    })
}

async fn write_chunk(
    mut receiver: SnapshotReceiver,
    data: Bytes,
) -> Result<SnapshotReceiver, Status> {
    let result =
        tokio::task::spawn_blocking(move || receiver.write(&data).map(|()| receiver)).await;
    let result = result.map_err(|error| Status::internal(error.to_string()))?;
    result.map_err(to_status)
}

/// What the leader is told. Where there is no room it pauses before it sends the next.
fn to_status(error: StoreError) -> Status {
    if !error.is_disk_full() {
        return Status::internal(error.full_text());
    }
    tracing::warn!(
        error = error.full_text(),
        "the snapshot from the leader does not fit on the disk; free up space. Until then, this controller's configuration is stale"
    );
    Status::resource_exhausted(error.full_text())
}
