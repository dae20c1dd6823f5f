//! `maille snapshot`: saves the whole mesh to a file; the controller's binary, whose format it is, inspects and restores it.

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
use crate::binaries;
use crate::cluster::Cluster;
use crate::failure::{Exit, Failure, Outcome};
use crate::printer::{Format, Printer, eprint, print_data};

#[derive(Serialize)]
struct SaveOutput {
    file: String,
    bytes: u64,
}

pub(super) async fn run(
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

/// Writes beside the file and renames at the end, so that a snapshot that exists is whole.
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
    let (bytes, is_stale) = call
        .await
        .map_err(|status| Failure::from_status("cannot save a snapshot", &status, &[]))?;
    write_atomic(file, &bytes).map_err(|error| {
        Failure::failed(format!("cannot write {}", file.display())).caused_by(error)
    })?;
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

/// Until it is whole it has a name that no other takes: what a killed process leaves is in nobody's way.
fn write_atomic(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    // Its owner alone can read it: hashes of tokens and sealed keys are in it.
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
        .map_err(|error| {
            Failure::failed(format!("cannot start {}", binary.display())).caused_by(error)
        })?;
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
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"sealed").expect("it is written");
        let mode = std::fs::metadata(&file).expect("it is there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }

    #[test]
    fn concurrently_created_snapshot_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"first").expect("it is written");
        let error = write_atomic(&file, b"second").expect_err("there is one");
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&file).expect("it is there"), b"first");
        let entries = std::fs::read_dir(dir.path()).expect("it can be read");
        assert_eq!(entries.count(), 1, "what was not finished is left");
    }
}
