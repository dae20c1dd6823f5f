//! Nothing is removed from the public surface of the release.
//!
//! Each test describes one part of today's surface as a set of lines, which must include the lines
//! recorded in `tests/fixtures/release/surface`. Additions pass. `RECORD_SURFACE=1` overwrites the
//! recording, which is right only at a release.

mod commands;
mod configuration;
mod kubernetes;
mod output;
mod protocols;

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::Value;

use crate::fixture;

type Lines = BTreeSet<String>;

fn check(part: &str, current: &Lines) -> anyhow::Result<()> {
    let file = fixture(&format!("surface/{part}.txt"));
    if std::env::var_os("RECORD_SURFACE").is_some() {
        let text: String = current.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(&file, text)?;
    }
    let recorded = std::fs::read_to_string(&file)?;
    ensure!(!recorded.is_empty(), "nothing is recorded for {part}");
    let is_gone = |line: &&str| !current.contains(*line);
    let gone: Vec<&str> = recorded.lines().filter(is_gone).collect();
    ensure!(
        gone.is_empty(),
        "this is gone from the released surface ({part}); restore it:\n{}",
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
