//! Nothing is removed from the public surface of a release.
//!
//! Each test describes one part of today's surface as a set of lines, which must include the lines
//! in `surface` of every release's recording. Additions pass. `RECORD_SURFACE=VERSION` overwrites
//! the recording of that release, which is right only at its commit.

mod commands;
mod configuration;
mod kubernetes;
mod output;
mod protocols;
mod running_mesh;

use std::collections::BTreeSet;

use anyhow::ensure;
use maille_tests::binaries::Release;
use serde_json::Value;

type Lines = BTreeSet<String>;

fn check(part: &str, current: &Lines) -> anyhow::Result<()> {
    let mut releases = Release::ALL.into_iter();
    releases.try_for_each(|release| check_release(release, part, current))
}

/// Returns whether `RECORD_SURFACE` names this release. Fails if it names none.
fn is_being_recorded(release: Release) -> anyhow::Result<bool> {
    let Some(named) = std::env::var_os("RECORD_SURFACE") else {
        return Ok(false);
    };
    let versions = Release::ALL.map(|release| release.version);
    ensure!(
        versions.iter().any(|version| named == *version),
        "RECORD_SURFACE must be one of {versions:?}"
    );
    Ok(named == release.version)
}

fn check_release(release: Release, part: &str, current: &Lines) -> anyhow::Result<()> {
    let file = release.recording(&format!("surface/{part}.txt"));
    if is_being_recorded(release)? {
        std::fs::create_dir_all(release.recording("surface"))?;
        let text: String = current.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(&file, text)?;
    }
    let recorded = std::fs::read_to_string(&file)?;
    ensure!(!recorded.is_empty(), "nothing is recorded for {part}");
    let is_gone = |line: &&str| !current.contains(*line);
    let gone: Vec<&str> = recorded.lines().filter(is_gone).collect();
    ensure!(
        gone.is_empty(),
        "this is gone from the surface of {} ({part}); restore it:\n{}",
        release.version,
        gone.join("\n")
    );
    Ok(())
}

/// Adds the path of every key in `value`, as `jq` writes it, after `prefix`.
fn add_key_paths(lines: &mut Lines, prefix: &str, value: &Value) {
    match value {
        Value::Object(keys) => {
            for (key, inner) in keys {
                let path = format!("{prefix}.{key}");
                add_key_paths(lines, &path, inner);
                lines.insert(path);
            }
        }
        Value::Array(items) => {
            for item in items {
                add_key_paths(lines, &format!("{prefix}[]"), item);
            }
        }
        _ => {}
    }
}
