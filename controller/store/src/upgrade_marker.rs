//! The file that records when the rollback window of an upgrade started.
//!
//! The time cannot be in the replicated state: the older version must still be able to read that
//! state after a rollback. It ignores this file.

use std::fs;

use super::StoreError;
use super::directory::{DataDirectory, ignore_not_found};
use super::file_system::replace_file;

const FILE: &str = "upgrade";

/// Returns the text before the time. The first number is the format version.
fn prefix(level: u32) -> String {
    format!("maille-upgrade 1\nlevel {level}\nsince ")
}

/// Returns the time that is recorded for `level`, in Unix seconds. A damaged file counts as
/// missing, which can only extend the rollback window.
pub fn read(directory: &DataDirectory, level: u32) -> Option<i64> {
    let text = fs::read_to_string(directory.path().join(FILE)).ok()?;
    let since = text.strip_prefix(&prefix(level))?.strip_suffix('\n')?;
    since.parse().ok()
}

/// Durably records the time for `level`, or removes the record.
pub fn write(directory: &DataDirectory, level: u32, since: Option<i64>) -> Result<(), StoreError> {
    let path = directory.path().join(FILE);
    let Some(since) = since else {
        return ignore_not_found(&path, fs::remove_file(&path));
    };
    let text = format!("{}{since}\n", prefix(level));
    replace_file(directory.fs().as_ref(), &path, text.as_bytes())
}
