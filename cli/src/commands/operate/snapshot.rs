//! `maille snapshot`: saves the mesh state to a file. The controller binary, which owns the format,
//! inspects and restores snapshots.

mod download;
mod retention;

use std::fs::File;
use std::io;
use std::io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
use std::path::Path;
use std::process::Stdio;

use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{Format, Printer, eprint, print_data};
use cli_core::util::binaries;
use jiff::Timestamp;
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::process::Command;
use xds_api::generated::maille::v1 as api;

use self::download::{Freshness, SnapshotDownload, download};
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
    let partial = create_partial(file).context(format!("cannot write {}", file.display()))?;
    let SnapshotDownload {
        bytes, is_stale, ..
    } = download(cluster, partial.as_file(), Freshness::Any).await?;
    store(file, partial, bytes, printer)?;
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
    let partial = NamedTempFile::with_prefix_in(retention::PARTIAL, directory)
        .context(format!("cannot write to {}", directory.display()))?;
    let SnapshotDownload { bytes, series, .. } =
        download(cluster, partial.as_file(), Freshness::Confirmed).await?;
    let name = retention::file_name(&series, Timestamp::now());
    store(&directory.join(&name), partial, bytes, printer)?;
    record(cluster).await;
    let pruned = retention::prune(directory, &series, &name, keep.into());
    pruned.context(format!(
        "cannot delete old backups in {}",
        directory.display()
    ))
}

fn store(file: &Path, partial: NamedTempFile, bytes: u64, printer: Printer) -> Outcome {
    persist(partial, file).context(format!("cannot write {}", file.display()))?;
    let saved = SaveOutput {
        file: file.display().to_string(),
        bytes,
    };
    printer.text(&saved, || {
        format!("saved {} ({} bytes)\n", saved.file, saved.bytes)
    })
}

/// Reports a backup to the controllers. A failure is only a warning, because the file is usable.
async fn record(cluster: &Cluster) {
    let call =
        cluster.call(async |mut client| client.record_backup(api::RecordBackupRequest {}).await);
    if let Err(status) = call.await {
        eprint(&format!(
            "warning: the snapshot is complete, but `maille check` does not count it: {}",
            status.message()
        ));
    }
}

/// Creates a file beside `file` under a unique name, so that a killed process does not block a
/// later save. Only its owner can read it, because it gets token hashes and sealed keys.
fn create_partial(file: &Path) -> io::Result<NamedTempFile> {
    let file = std::path::absolute(file)?;
    NamedTempFile::with_prefix_in(retention::PARTIAL, file.parent().unwrap_or(&file))
}

fn persist(partial: NamedTempFile, file: &Path) -> io::Result<()> {
    let file = std::path::absolute(file)?;
    let directory = file.parent().unwrap_or(&file);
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
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn write_atomic(file: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut partial = create_partial(file)?;
        partial.write_all(bytes)?;
        persist(partial, file)
    }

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
