//! Replays the log that `tests/fixtures/record-log` has recorded with each release, and compares
//! the whole state after every proposal with that of 0.5.0 or the recording's own, later release.
//!
//! `RECORD_DIGESTS=VERSION` overwrites the digests of a release, which is right only at its commit.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::core::Stores;
use crate::storage::payload;
use crate::testing::settings;
use crate::types::Payload;
use controller_model::policies::handover::Handover;
use controller_model::policies::key_sets::UpdateKeySet;
use controller_model::{Command, Proposal, State};
use controller_store::directory::DataDirectory;
use controller_store::file_system::Disk;

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/releases");

#[test]
fn every_released_log_yields_its_recorded_states() {
    let releases = std::fs::read_dir(RELEASES).unwrap();
    let releases: Vec<PathBuf> = releases.map(|entry| entry.unwrap().path()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let mut log = read_log(&release.join("log.tar.gz"));
        append_late_commands(&mut log);
        let found = replay(&log);
        let file = release.join("digests.txt");
        if std::env::var_os("RECORD_DIGESTS").is_some_and(|version| release.ends_with(version)) {
            std::fs::write(&file, found.join("\n") + "\n").unwrap();
        }

        let recorded = std::fs::read_to_string(&file).unwrap();
        assert!(recorded.contains("rejected"), "{}", file.display());
        assert_eq!(recorded.lines().count(), found.len(), "{}", file.display());
        for ((expected, found), (_, proposal)) in recorded.lines().zip(&found).zip(&log) {
            assert_eq!(found, expected, "{}: {proposal:?}", file.display());
        }
    }
}

/// Returns the proposals of a recorded log, each with the index of its entry.
fn read_log(archive: &Path) -> Vec<(u64, Proposal)> {
    let work = tempfile::tempdir().unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive);
    assert!(tar.current_dir(&work).status().unwrap().success());
    let directory = DataDirectory::open(work.path(), Arc::new(Disk)).unwrap();
    let stores = Stores::open(&settings("east", "", 1, Vec::new()), &directory).unwrap();

    let mut log = Vec::new();
    for stored in stores.log.read(0..u64::MAX, usize::MAX).unwrap() {
        let entry = payload::from_stored(stored).unwrap();
        if let Payload::Normal(batch) = &entry.payload {
            let proposals = payload::decode_batch(batch).unwrap().into_iter();
            log.extend(proposals.map(|proposal| (entry.log_id.index, proposal)));
        }
    }
    log
}

/// Appends what a recording cannot provoke, because only a race commits it: the release's own
/// fetch of keys and update of a handover, arriving after their policy or handover is gone.
fn append_late_commands(log: &mut Vec<(u64, Proposal)>) {
    let mut late = Vec::new();
    for (_, proposal) in log.iter() {
        match &proposal.command {
            Command::UpdateKeySet(update) if !update.jwks.is_empty() => {
                let removal = UpdateKeySet {
                    jwks: String::new(),
                    ..update.clone()
                };
                late.extend([removal, update.clone()].map(Command::UpdateKeySet));
            }
            Command::UpdateHandover(update) if update.is_written => {
                late.extend(
                    [Handover::removal(update), update.clone()].map(Command::UpdateHandover),
                );
            }
            _ => {}
        }
    }
    let (last_index, last) = log.last().unwrap().clone();
    for (index, command) in (last_index + 1..).zip(late) {
        let proposal = Proposal {
            client: String::new(),
            command,
            ..last.clone()
        };
        log.push((index, proposal));
    }
}

/// Returns a line for each proposal, with its outcome and the digest of the state after it.
fn replay(log: &[(u64, Proposal)]) -> Vec<String> {
    let mut state = State::default();
    let mut lines = Vec::new();
    for (index, proposal) in log {
        let outcome = match state.apply(*index, proposal).rejection {
            Some(_) => "rejected",
            None => "accepted",
        };
        lines.push(format!("{index} {outcome} {}", hex::encode(state.digest())));
    }
    lines
}
