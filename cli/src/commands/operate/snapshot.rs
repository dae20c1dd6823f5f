//! `maille snapshot`: saves the mesh state to a file. The controller binary, which owns the format,
//! inspects and restores snapshots.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio_stream::StreamExt;
use xds_api::generated::maille::v1 as api;
use xds_api::mesh_version::STALE_HEADER;

use crate::args::operate::{Snapshot, SnapshotAction};
use crate::cluster::Cluster;
use crate::failure::{Exit, Failure, FailureContext, Outcome};
use crate::printer::{Format, Printer, eprint, print_data};
use crate::util::binaries;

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
    let call = cluster.call(async |mut client| {
        let response = client.save_snapshot(api::SaveSnapshotRequest {}).await?;
        let is_stale = response.metadata().contains_key(STALE_HEADER);
        let mut stream = response.into_inner();
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.next().await {
            bytes.extend_from_slice(&chunk?.data);
        }
        Ok((bytes, is_stale))
    });
    let (bytes, is_stale) = call.await.rpc_context("cannot save a snapshot")?;
    write_atomic(file, &bytes).context(format!("cannot write {}", file.display()))?;
    if is_stale {
        eprint(
            "warning: the controller could not reach a quorum, so this snapshot may lack the \
             latest writes; keep your previous snapshot, and check `maille members`",
        );
    }
    let saved = SaveOutput {
        file: file.display().to_string(),
        bytes: bytes.len() as u64,
    };
    printer.text(&saved, || {
        format!("saved {} ({} bytes)\n", saved.file, saved.bytes)
    })
}

/// Writes under a unique temporary name, so that a killed process does not block a later save.
fn write_atomic(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    // The file is readable only by its owner: it contains token hashes and sealed keys.
    let mut partial = NamedTempFile::new_in(file.parent().unwrap_or(file))?;
    partial.write_all(bytes)?;
    partial.as_file().sync_all()?;
    partial.persist_noclobber(file)?;
    Ok(())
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
