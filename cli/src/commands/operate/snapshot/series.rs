//! The backups in a directory that replace each other, and the issuance records that each has.
//!
//! A series has one incarnation and one key-encryption key. A mesh that has started empty after the
//! loss of its disks therefore never touches the backups that its restore needs. After a rotation
//! of the secrets, the backups for the user's earlier copy of them remain.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cli_core::printer::eprint;
use controller_model::{BackupRecords, IssuanceRecord, remove_archived_records};
use jiff::Timestamp;
use jiff::civil::DateTime;
use xds_api::snapshot_file::{SnapshotDecoder, SnapshotEncoder};

use super::partial;

/// Sorts by time, and has no colons, which some network file systems reject.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3fZ";

/// A file of a series.
#[derive(Debug)]
pub(super) struct BackupFile {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    /// `None` if the file is corrupt or unreadable.
    contents: Option<Contents>,
}

#[derive(Debug)]
struct Contents {
    records: BackupRecords,
    /// The number and the hash of the newest record. The hash covers all earlier ones.
    newest: (u64, Bytes),
    /// The number from which on a later backup has all its records.
    repeated_from: u64,
}

/// Returns the start of the file names of a series.
pub(super) fn prefix(incarnation: u64, key_id: &str) -> String {
    let key = key_id.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    format!("maille-{incarnation}-{key}-")
}

pub(super) fn file_name(prefix: &str, time: Timestamp) -> String {
    format!("{prefix}{}.snapshot", time.strftime(TIME_FORMAT))
}

fn is_backup(name: &str, prefix: &str) -> bool {
    let rest = name.strip_prefix(prefix);
    let time = rest.and_then(|rest| rest.strip_suffix(".snapshot"));
    time.is_some_and(|time| DateTime::strptime(TIME_FORMAT, time).is_ok())
}

/// Reads the backups of a series up to the name `last`, oldest first.
///
/// Later names are left to the runs that wrote them. Hosts that share the directory thus never
/// trim or delete each other's new backups in a circle, whatever their clocks say.
pub(super) fn read(directory: &Path, prefix: &str, last: &str) -> io::Result<Vec<BackupFile>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if is_backup(&name, prefix) && name.as_str() <= last {
            names.push(name);
        }
    }
    names.sort();
    let mut backups = Vec::new();
    for name in names {
        let path = directory.join(name);
        let contents = read_contents(&path, &mut backups).inspect_err(|error| {
            eprint(&format!("warning: cannot read {}: {error}", path.display()));
        });
        backups.push(BackupFile {
            bytes: fs::metadata(&path).map_or(0, |metadata| metadata.len()),
            contents: contents.ok(),
            path,
        });
    }
    Ok(backups)
}

/// Verifies a backup, and notes which records of the `older` ones it repeats.
fn read_contents(path: &Path, older: &mut [BackupFile]) -> io::Result<Contents> {
    let mut older = Vec::from_iter(older.iter_mut().filter_map(|it| it.contents.as_mut()));
    older.sort_by_key(|contents| contents.newest.0);
    let mut newest = (0, Bytes::new());
    let mut ancestors = Vec::new();
    let visit = |record: &IssuanceRecord| {
        if record.number > newest.0 {
            newest = (record.number, record.hash.clone());
        }
        // Numbers alone prove nothing: controllers whose disks were rolled back reuse them.
        let start = older.partition_point(|it| it.newest.0 < record.number);
        let end = older.partition_point(|it| it.newest.0 <= record.number);
        ancestors.extend((start..end).filter(|index| older[*index].newest.1 == record.hash));
    };
    let records = BackupRecords::scan(open(path)?, visit).map_err(|error| match error {
        controller_model::DecodeError::Read(source) => source,
        other => io::Error::other(other),
    })?;
    let consecutive = records.consecutive();
    for index in ancestors {
        let ancestor = &mut older[index];
        if consecutive.contains(&ancestor.newest.0) {
            ancestor.repeated_from = ancestor.repeated_from.min(consecutive.start);
        }
    }
    Ok(Contents {
        records,
        newest,
        repeated_from: u64::MAX,
    })
}

fn open(path: &Path) -> io::Result<SnapshotDecoder<BufReader<File>>> {
    SnapshotDecoder::new(BufReader::new(File::open(path)?)).map_err(io::Error::other)
}

impl BackupFile {
    pub(super) const fn is_readable(&self) -> bool {
        self.contents.is_some()
    }

    /// Returns whether it may have an issuance record that no later backup has.
    pub(super) fn has_unique_records(&self) -> bool {
        self.contents.as_ref().is_none_or(|contents| {
            let oldest = contents.records.oldest;
            oldest.is_some_and(|oldest| oldest < contents.repeated_from)
        })
    }

    /// Rewrites the file without the archived records that a later backup has. Returns the freed
    /// bytes. After an error, the file is unchanged.
    pub(super) fn trim(&mut self, directory: &Path) -> io::Result<u64> {
        let Some(contents) = &mut self.contents else {
            return Ok(0);
        };
        if contents.records.archived.end <= contents.repeated_from {
            return Ok(0);
        }
        let original = open(&self.path)?;
        let trimmed = partial::create(directory)?;
        let output = BufWriter::new(trimmed.as_file());
        let mut encoder = SnapshotEncoder::new(output, original.header())?;
        remove_archived_records(original, contents.repeated_from, |data| encoder.write(data))?;
        encoder.finish()?;
        let bytes = trimmed.as_file().metadata()?.len();
        partial::replace(trimmed, &self.path)?;
        contents.records.archived.end = contents.repeated_from;
        Ok(std::mem::replace(&mut self.bytes, bytes).saturating_sub(bytes))
    }
}
