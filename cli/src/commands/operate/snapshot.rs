//! `maille snapshot`: saves the mesh state to a file. The controller binary, which owns the format,
//! inspects and restores snapshots.

mod retention;

use std::fs::File;
use std::io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{Format, Printer, eprint, print_data};
use cli_core::util::binaries;
use jiff::Timestamp;
use serde::Serialize;
use tokio::process::Command;
use tokio_stream::StreamExt;
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;
use xds_api::mesh_version::{SNAPSHOT_KEY_HEADER, STALE_HEADER};

use crate::args::operate::{Snapshot, SnapshotAction};

#[derive(Serialize)]
struct SaveOutput {
    file: String,
    bytes: u64,
}

pub(in crate::commands) async fn run(
    args: &Snapshot,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    match &args.action {
        SnapshotAction::Save { file } => save(file, &open().await?, printer).await,
        SnapshotAction::Backup { directory, keep } => {
            backup(directory, *keep, &open().await?, printer).await
        }
        SnapshotAction::Inspect { file } => {
            let format = if printer.format() == Format::Table || printer.format() == Format::Wide {
                "table"
            } else {
                "json"
            };
            run_controller(&[
                Path::new("snapshot"),
                Path::new("inspect"),
                file,
                Path::new("--output"),
                Path::new(format),
            ])
            .await
        }
        SnapshotAction::Restore { file, config } => {
            run_controller(&[
                Path::new("restore"),
                Path::new("--config"),
                config,
                Path::new("--snapshot"),
                file,
            ])
            .await
        }
    }
}

/// Saves a snapshot atomically, so that an existing file is always complete.
async fn save(file: &Path, cluster: &Cluster, printer: Printer) -> Outcome {
    if file.exists() {
        let message = format!("{} already exists", file.display());
        return Err(Failure::new(Exit::Refused, message)
            .hint("choose a new file name; snapshots are never overwritten"));
    }
    let call = cluster.call(async |client| download(client).await);
    let SnapshotDownload {
        bytes, is_stale, ..
    } = call.await.rpc_context("cannot save a snapshot")?;
    store(file, &bytes, printer)?;
    if is_stale {
        eprint(
            "warning: the controller could not reach a quorum, so this snapshot may lack the \
             latest writes; keep your previous snapshot, and check `maille members`",
        );
    } else {
        record(cluster).await;
    }
    Ok(())
}

/// Adds a snapshot to a directory. Deletes older ones only when a current one is on disk.
async fn backup(directory: &Path, keep: u16, cluster: &Cluster, printer: Printer) -> Outcome {
    if !directory.is_dir() {
        let message = format!("{} is not a directory", directory.display());
        return Err(Failure::new(Exit::NotFound, message).hint("create or mount it first"));
    }
    let call = cluster.call(async |mut client| {
        let snapshot = download(client.clone()).await?;
        if snapshot.is_stale {
            return Err(Status::unavailable(
                "the controller cannot reach a quorum; `maille snapshot save` works without one",
            ));
        }
        let members = client.members(api::MembersRequest {}).await?.into_inner();
        let incarnation = members.state.unwrap_or_default().incarnation;
        Ok((
            snapshot.bytes,
            retention::series(incarnation, &snapshot.key_id),
        ))
    });
    let (bytes, series) = call.await.rpc_context("cannot save a backup")?;
    let name = retention::file_name(&series, Timestamp::now());
    store(&directory.join(&name), &bytes, printer)?;
    record(cluster).await;
    let pruned = retention::prune(directory, &series, &name, keep.into());
    pruned.context(format!(
        "cannot delete old backups in {}",
        directory.display()
    ))
}

/// A complete snapshot.
struct SnapshotDownload {
    bytes: Vec<u8>,
    /// Whether it may lack acknowledged writes.
    is_stale: bool,
    /// The ID of its key-encryption key. Empty if the controller is too old to report it.
    key_id: String,
}

async fn download(mut client: Client) -> Result<SnapshotDownload, Status> {
    let response = client.save_snapshot(api::SaveSnapshotRequest {}).await?;
    let is_stale = response.metadata().contains_key(STALE_HEADER);
    let key_id = response.metadata().get(SNAPSHOT_KEY_HEADER);
    let key_id = key_id
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    let mut stream = response.into_inner();
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk?.data);
    }
    // A stream that is reset between two chunks can end without an error.
    if stream.trailers().await?.is_none() {
        return Err(Status::unavailable("the transfer was interrupted"));
    }
    Ok(SnapshotDownload {
        bytes,
        is_stale,
        key_id,
    })
}

fn store(file: &Path, bytes: &[u8], printer: Printer) -> Outcome {
    write_atomic(file, bytes).context(format!("cannot write {}", file.display()))?;
    let saved = SaveOutput {
        file: file.display().to_string(),
        bytes: bytes.len() as u64,
    };
    printer.text(&saved, || {
        format!("saved {} ({} bytes)\n", saved.file, saved.bytes)
    })
}

/// Reports a backup to the controllers. A failure is only a warning, because the file is usable.
async fn record(cluster: &Cluster) {
    let call =
        cluster.call(async |mut client| client.record_backup(api::RecordBackupRequest {}).await);
    if let Err(status) = call.await
        && status.code() != Code::Unimplemented
    {
        eprint(&format!(
            "warning: the snapshot is complete, but `maille check` does not count it: {}",
            status.message()
        ));
    }
}

/// Writes under a unique temporary name, so that a killed process does not block a later save.
fn write_atomic(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let file = std::path::absolute(file)?;
    let directory = file.parent().unwrap_or(&file);
    // The file is readable only by its owner: it contains token hashes and sealed keys.
    let mut partial = tempfile::NamedTempFile::with_prefix_in(retention::PARTIAL, directory)?;
    partial.write_all(bytes)?;
    partial.as_file().sync_all()?;
    partial.persist_noclobber(&file)?;
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        // The directory is write-only, or on a network file system that cannot sync one.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

async fn run_controller(arguments: &[&Path]) -> Outcome {
    let binary = binaries::locate("maille-controller")?;
    let output = Command::new(&binary)
        .args(arguments)
        .stderr(Stdio::inherit())
        .output()
        .await
        .context(format!("cannot start {}", binary.display()))?;
    print_data(&String::from_utf8_lossy(&output.stdout))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "maille-controller failed ({})",
            output.status
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_its_owner_can_read_a_saved_snapshot() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"sealed").expect("write succeeds");
        let mode = std::fs::metadata(&file).expect("file exists").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }

    #[test]
    fn concurrently_created_snapshot_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"first").expect("write succeeds");
        let error = write_atomic(&file, b"second").expect_err("file already exists");
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&file).expect("file exists"), b"first");
        let entries = std::fs::read_dir(dir.path()).expect("directory is readable");
        assert_eq!(entries.count(), 1, "the temporary file was left behind");
    }
}
