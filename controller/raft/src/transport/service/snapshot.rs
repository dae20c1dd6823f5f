//! Receives a snapshot from the leader: streams it to disk, and verifies it before installation.

use bytes::Bytes;
use tonic::{Status, Streaming};
use xds_api::maille::v1 as proto;

use controller_store::StoreError;
use controller_store::snapshot::{PendingSnapshot, SnapshotReceiver, SnapshotStore};

/// Receives the chunks that follow the header.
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
    let finished = tokio::task::spawn_blocking(move || receiver.finish()).await;
    let finished = finished.map_err(|error| Status::internal(error.to_string()))?;
    verify_received(finished.map_err(to_status)?).await
}

/// Verifies the file first, because a failed installation is fatal in openraft.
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
        // This code makes the leader back off before it retries.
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

/// Maps an error to a status. For a full disk, the status makes the leader back off.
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
