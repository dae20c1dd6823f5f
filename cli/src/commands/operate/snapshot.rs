//! `maille snapshot`: saves the mesh state to a file. The controller binary, which owns the format,
//! inspects and restores snapshots.

mod partial;
mod series;
mod download;
mod retention;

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

use self::download::{Freshness, SnapshotMetadata, SpaceShortage, download};
use self::retention::Retention;
use crate::args::operate::{Snapshot, SnapshotAction};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SaveOutput {
    file: String,
    bytes: u64,
    /// The newest issuance record that the snapshot lacks, unless that one has been pruned.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_missing_record: Option<u64>,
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
    let context = format!("cannot write {}", file.display());
    let absolute = std::path::absolute(file).context(&context)?;
    let directory = absolute.parent().unwrap_or(&absolute);
    let (metadata, transfer) = download(cluster, directory, Freshness::Any).await?;
    let written = transfer.file.map_err(|shortage| shortage.error);
    store(
        file,
        written.context(context)?,
        transfer.bytes,
        &metadata,
        printer,
    )?;
    if metadata.is_stale {
        eprint(
            "warning: the controller could not reach a quorum, so this snapshot may lack the \
             latest writes; keep your previous snapshot, and check `maille members`",
        );
    } else {
        record(cluster, &metadata).await;
    }
    Ok(())
}

/// Adds a snapshot to a directory. Changes older ones only when a current one is on disk, or when a
/// quorum has confirmed one that does not fit.
async fn backup(directory: &Path, keep: u16, cluster: &Cluster, printer: Printer) -> Outcome {
    if !directory.is_dir() {
        let message = format!("{} is not a directory", directory.display());
        return Err(Failure::new(Exit::NotFound, message).hint("create or mount it first"));
    }
    // Each round that does not end the loop frees space, of which there is only so much.
    loop {
        let (metadata, transfer) = download(cluster, directory, Freshness::Confirmed).await?;
        let name = series::file_name(&metadata.series, Timestamp::now());
        let read_series = || {
            series::read(directory, &metadata.series, &name).map(|backups| Retention {
                directory,
                backups,
                lacks_records: metadata.last_missing_record.is_some(),
            })
        };
        let context = format!("cannot prune the old backups in {}", directory.display());
        match transfer.file {
            Ok(written) => {
                partial::verify(&written).context("cannot read the new backup back")?;
                store(
                    &directory.join(&name),
                    written,
                    transfer.bytes,
                    &metadata,
                    printer,
                )?;
                record(cluster, &metadata).await;
                let pruned = read_series().and_then(|series| series.prune(keep.into()));
                return pruned.context(context);
            }
            Err(shortage) => {
                let freed = read_series().and_then(|mut series| series.make_room(shortage.bytes));
                if !freed.context(context)? {
                    return Err(space_failure(
                        directory,
                        transfer.bytes,
                        shortage,
                        &metadata,
                    ));
                }
            }
        }
    }
}

fn space_failure(
    directory: &Path,
    bytes: u64,
    shortage: SpaceShortage,
    metadata: &SnapshotMetadata,
) -> Failure {
    let retained = if metadata.last_missing_record.is_some() {
        "its newest backup, and those with the only copy of issuance records"
    } else {
        "its newest backup"
    };
    let message = format!(
        "a backup of {bytes} bytes does not fit into {}, even if the series kept only {retained}",
        directory.display()
    );
    Failure::failed(message).caused_by(shortage.error).hint(format!(
        "enlarge the volume, which needs space for two complete backups, or move away the files \
         whose names do not start with {}; they are never deleted",
        metadata.series
    ))
}

fn store(
    file: &Path,
    written: NamedTempFile,
    bytes: u64,
    metadata: &SnapshotMetadata,
    printer: Printer,
) -> Outcome {
    partial::persist(written, file).context(format!("cannot write {}", file.display()))?;
    if let Some(number) = metadata.last_missing_record {
        eprint(&format!(
            "warning: this snapshot lacks the issuance records up to {number}, which the \
             controller has lost or is still fetching; keep the earlier snapshots, and see \
             `maille check`"
        ));
    }
    let saved = SaveOutput {
        file: file.display().to_string(),
        bytes,
        last_missing_record: metadata.last_missing_record,
    };
    printer.text(&saved, || {
        format!("saved {} ({} bytes)\n", saved.file, saved.bytes)
    })
}

/// Reports a backup to the controllers. A failure is only a warning, because the file is usable.
async fn record(cluster: &Cluster, metadata: &SnapshotMetadata) {
    let request = api::RecordBackupRequest {
        log_index: metadata.log_index,
    };
    let call = cluster.call(async |mut client| client.record_backup(request).await);
    if let Err(status) = call.await {
        eprint(&format!(
            "warning: the snapshot is complete, but `maille check` does not count it: {}",
            status.message()
        ));
    }
}

async fn run_controller(arguments: &[&Path]) -> Outcome {
    let binary = binaries::locate("maille-controller")?;
    // `Command::output` would capture standard error too, which has the reason for a failure.
    let child = Command::new(&binary)
        .args(arguments)
        .stdout(Stdio::piped())
        .spawn()
        .context(format!("cannot start {}", binary.display()))?;
    let output = child.wait_with_output().await;
    let output = output.context(format!("cannot wait for {}", binary.display()))?;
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
