//! Nothing is removed from the public surface of the last release, except as the changelog says.
//!
//! Each test describes one part of today's surface as a set of lines, which must include the lines
//! in `surface` of that release's recording. Additions pass. `RECORD_SURFACE=1` overwrites the
//! recording, which is right only at its commit.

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

/// The starts of the recorded lines that are gone on purpose. Each has an upgrade step in the
/// changelog. Empty this list after a release.
const REMOVED: &[&str] = &[
    "maille_controller_kubernetes_doubted ",
    "status: [].resourceHashes.",
];

fn check(part: &str, current: &Lines) -> anyhow::Result<()> {
    let release = Release::LAST;
    let file = release.recording(&format!("surface/{part}.txt"));
    if std::env::var_os("RECORD_SURFACE").is_some() {
        std::fs::create_dir_all(release.recording("surface"))?;
        let text: String = current.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(&file, text)?;
    }
    let recorded = std::fs::read_to_string(&file)?;
    ensure!(!recorded.is_empty(), "nothing is recorded for {part}");
    let is_gone = |line: &&str| {
        !current.contains(*line) && !REMOVED.iter().any(|start| line.starts_with(start))
    };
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
