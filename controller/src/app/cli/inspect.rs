//! `snapshot inspect`: verifies a whole snapshot file and summarizes its contents.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use std::path::Path;

use serde::Serialize;

use super::arguments::Output;
use crate::app::AppError;
use controller_core::identity::rekey;
use controller_model::{BackupRecords, Kind, State};
use controller_store::StoreError;
use controller_store::snapshot::SnapshotFile;

#[derive(Debug, Serialize)]
struct SnapshotSummary {
    file: String,
    bytes: u64,
    sha256: String,
    cluster: String,
    trust_domain: String,
    level: u32,
    incarnation: u64,
    log_index: u64,
    mesh_index: u64,
    mesh_hash: String,
    objects: BTreeMap<String, u64>,
    instances: u64,
    members: Vec<String>,
    tokens: u64,
    certificates_issued: u64,
    /// The first of the issuance records that lead up to the last certificate without a gap.
    first_issuance_record: u64,
    /// The archived records before a gap, which an older backup of a directory can have.
    #[serde(skip)]
    records_before_gap: Range<u64>,
    /// Where to find the earlier records, if the file has none of its own archive.
    #[serde(skip)]
    records_note: Option<String>,
    sealed_secrets: Vec<String>,
    /// The ID of the key that a restore needs.
    key_encryption_key: String,
}

pub(in crate::app) fn inspect(file: &Path, output: Output) -> Result<String, AppError> {
    let summary = read(file)?;
    Ok(match output {
        Output::Json => {
            let text = serde_json::to_string_pretty(&summary).expect("the summary is serializable");
            format!("{text}\n")
        }
        Output::Table => table(&summary),
    })
}

/// Describes the issuance records of a snapshot, and where the other ones are.
pub(super) fn describe_records(file: &Path) -> Result<String, AppError> {
    read(file).map(|summary| records_text(&summary))
}

fn read(file: &Path) -> Result<SnapshotSummary, AppError> {
    let action = "read the snapshot";
    let file_error = |error: StoreError| AppError::refused(action, error.for_backup());
    let snapshot = SnapshotFile::open(file).map_err(file_error)?;
    let state = State::decode(snapshot.body().map_err(file_error)?);
    let state = state.map_err(|error| AppError::refused(action, error))?;
    let records = BackupRecords::scan(snapshot.body().map_err(file_error)?, |_| ());
    let records = records.map_err(|error| AppError::refused(action, error))?;
    Ok(summarize(file, &snapshot, &state, &records))
}

fn summarize(
    file: &Path,
    snapshot: &SnapshotFile,
    state: &State,
    records: &BackupRecords,
) -> SnapshotSummary {
    let mesh = state.mesh();
    let first_live = state.issuance().first_live();
    let consecutive = records.consecutive();
    let first_record = if consecutive.end > state.issuance().count() {
        consecutive.start
    } else {
        first_live
    };
    let records_before_gap = if records.archived.end < first_record {
        records.archived.clone()
    } else {
        0..0
    };
    let records_note = (first_record == first_live && first_live > 1).then(|| {
        format!(
            "if `maille snapshot backup` wrote this file, the other ones are in the newest \
             maille-{}-*.snapshot of its directory, or in an older one if the mesh had lost them",
            mesh.incarnation()
        )
    });
    let counts = Kind::ALL.map(|kind| (kind.name().to_owned(), mesh.count(kind) as u64));
    let members = state.members().values();
    SnapshotSummary {
        file: file.display().to_string(),
        bytes: snapshot.info().bytes,
        sha256: hex::encode(snapshot.info().sha256),
        cluster: snapshot.header().cluster.clone(),
        trust_domain: mesh.trust_domain().to_owned(),
        level: snapshot.header().level,
        incarnation: mesh.incarnation(),
        log_index: state.log_index(),
        mesh_index: mesh.index(),
        mesh_hash: hex::encode(state.mesh_hash()),
        objects: counts.into(),
        instances: mesh.instances().len() as u64,
        members: members.map(|member| member.name.clone()).collect(),
        tokens: state.tokens().len() as u64,
        certificates_issued: state.issuance().count(),
        first_issuance_record: first_record,
        records_before_gap,
        records_note,
        sealed_secrets: state.sealed().keys().cloned().collect(),
        key_encryption_key: rekey::committed_kek(state).unwrap_or_default().to_owned(),
    }
}

fn records_text(summary: &SnapshotSummary) -> String {
    let latest = summary.first_issuance_record..summary.certificates_issued + 1;
    let mut runs = Vec::new();
    for run in [&summary.records_before_gap, &latest] {
        if !run.is_empty() {
            runs.push(format!("{} to {}", run.start, run.end - 1));
        }
    }
    let mut text = if runs.is_empty() {
        "none".to_owned()
    } else {
        runs.join(" and ")
    };
    if let Some(note) = &summary.records_note {
        text += &format!("; {note}");
    }
    text
}

fn table(summary: &SnapshotSummary) -> String {
    let mut text = String::new();
    let objects = summary.objects.iter();
    let objects = objects.map(|(kind, count)| format!("{kind} {count}"));
    let issued = summary.certificates_issued;
    let rows = [
        ("file", summary.file.clone()),
        ("bytes", summary.bytes.to_string()),
        ("sha256", summary.sha256.clone()),
        ("cluster", summary.cluster.clone()),
        ("trust domain", summary.trust_domain.clone()),
        ("level", summary.level.to_string()),
        ("incarnation", summary.incarnation.to_string()),
        ("log index", summary.log_index.to_string()),
        ("mesh index", summary.mesh_index.to_string()),
        ("mesh hash", summary.mesh_hash.clone()),
        ("objects", objects.collect::<Vec<_>>().join(", ")),
        ("instances", summary.instances.to_string()),
        ("members", summary.members.join(", ")),
        ("tokens", summary.tokens.to_string()),
        ("certificates issued", issued.to_string()),
        ("issuance records", records_text(summary)),
        ("sealed secrets", summary.sealed_secrets.join(", ")),
        ("key-encryption key", summary.key_encryption_key.clone()),
    ];
    for (name, value) in rows {
        writeln!(text, "{name:<20} {value}").expect("writing to a String never fails");
    }
    text
}
