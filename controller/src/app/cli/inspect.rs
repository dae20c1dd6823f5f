//! `snapshot inspect`: verifies a whole snapshot file and summarizes its contents.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use serde::Serialize;

use super::arguments::Output;
use crate::app::AppError;
use controller_core::identity::rekey;
use controller_model::{Kind, State};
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
    sealed_secrets: Vec<String>,
    /// The ID of the key that a restore needs.
    key_encryption_key: String,
}

pub(in crate::app) fn inspect(file: &Path, output: Output) -> Result<String, AppError> {
    let action = "read the snapshot";
    let snapshot = SnapshotFile::open(file);
    let snapshot = snapshot.map_err(|error| AppError::refused(action, error.for_backup()))?;
    let body = snapshot.body();
    let body = body.map_err(|error| AppError::refused(action, error.for_backup()))?;
    let state = State::decode(body);
    let state = state.map_err(|error| AppError::refused(action, error))?;
    let summary = summarize(file, &snapshot, &state);
    Ok(match output {
        Output::Json => {
            let text = serde_json::to_string_pretty(&summary).expect("the summary is serializable");
            format!("{text}\n")
        }
        Output::Table => table(&summary),
    })
}

fn summarize(file: &Path, snapshot: &SnapshotFile, state: &State) -> SnapshotSummary {
    let mesh = state.mesh();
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
        sealed_secrets: state.sealed().keys().cloned().collect(),
        key_encryption_key: rekey::committed_kek(state).unwrap_or_default().to_owned(),
    }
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
        ("sealed secrets", summary.sealed_secrets.join(", ")),
        ("key-encryption key", summary.key_encryption_key.clone()),
    ];
    for (name, value) in rows {
        writeln!(text, "{name:<20} {value}").expect("writing to a String never fails");
    }
    text
}
