//! The names and the retention of the backups in a directory.
//!
//! Retention applies to one incarnation and one key-encryption key. A mesh that has started empty
//! after the loss of its disks therefore never deletes the backups that its restore needs. After a
//! rotation of the secrets, the backups for the user's earlier copy of them remain.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;
use std::time::Duration;

use cli_core::printer::eprint;
use jiff::Timestamp;
use jiff::civil::DateTime;

/// The prefix of a file that is still being written.
pub(super) const PARTIAL: &str = ".maille-partial-";
/// Writing takes seconds, so the writer of an older partial file was killed.
const PARTIAL_LIFETIME: Duration = Duration::from_secs(3600);
/// Sorts by time, and has no colons, which some network file systems reject.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3fZ";

/// Returns the prefix of the backups that replace each other.
pub(super) fn series(incarnation: u64, key_id: &str) -> String {
    let key = key_id.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    format!("maille-{incarnation}-{key}-")
}

pub(super) fn file_name(series: &str, time: Timestamp) -> String {
    format!("{series}{}.snapshot", time.strftime(TIME_FORMAT))
}

fn is_backup(name: &str, series: &str) -> bool {
    let rest = name.strip_prefix(series);
    let time = rest.and_then(|rest| rest.strip_suffix(".snapshot"));
    time.is_some_and(|time| DateTime::strptime(TIME_FORMAT, time).is_ok())
}

/// Deletes abandoned partial files, and all but `keep` backups. `newest` remains even if the clock
/// has gone back.
pub(super) fn prune(directory: &Path, series: &str, newest: &str, keep: usize) -> io::Result<()> {
    let mut older = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != newest && is_backup(&name, series) {
            older.push(entry.path());
        } else if name.starts_with(PARTIAL) && age(&entry) > Some(PARTIAL_LIFETIME) {
            delete(&entry.path())?;
        }
    }
    older.sort();
    older.truncate((older.len() + 1).saturating_sub(keep));
    // Oldest first: if one cannot be deleted, a retried job must not displace the newer ones.
    older.iter().try_for_each(|file| delete(file))
}

fn age(entry: &DirEntry) -> Option<Duration> {
    entry.metadata().ok()?.modified().ok()?.elapsed().ok()
}

fn delete(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        // Several hosts may share the directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.inspect(|()| eprint(&format!("deleted {}", file.display()))),
    }
}
