//! Identifies the contents of the working tree.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Context;

use crate::process::output;

/// The only permission that git records.
const EXECUTABLE: u32 = 0o100;

fn git(arguments: &[&str]) -> anyhow::Result<String> {
    output(
        Command::new("git")
            .arg("--no-optional-locks")
            .args(arguments),
    )
}

/// Hashes every file that git does not ignore. The docs count, because tests run their commands.
///
/// `git write-tree` would leave files in `.git` that belong to root, as whom the tests run.
pub(crate) fn hash() -> anyhow::Result<String> {
    let listing = git(&[
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ])?;
    let mut paths = Vec::from_iter(listing.split_terminator('\0'));
    // Git lists new files first, and committing them must not change the hash.
    paths.sort_unstable();
    let mut hasher = DefaultHasher::new();
    for path in paths {
        let metadata = match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            result => result.with_context(|| format!("cannot read {path}"))?,
        };
        (path, metadata.permissions().mode() & EXECUTABLE).hash(&mut hasher);
        if metadata.is_symlink() {
            std::fs::read_link(path)?.hash(&mut hasher);
        } else if metadata.is_file() {
            let contents = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
            contents.hash(&mut hasher);
        }
    }
    Ok(format!("{:016x}", hasher.finish()))
}

/// Names the current commit, and says if the tree differs from it.
pub(crate) fn commit() -> anyhow::Result<String> {
    let mut name = git(&["rev-parse", "--short=8", "HEAD"])?.trim().to_owned();
    if !git(&["status", "--porcelain"])?.is_empty() {
        name += " with edits";
    }
    Ok(name)
}
