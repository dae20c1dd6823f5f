//! Replaces corrupt tables with empty ones.
//!
//! Raft's safety rests on the log and the snapshots alone, so the member stays a voter. The tables
//! may hold the only copy of old issuance records, so only corruption moves them, and they are not
//! deleted.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::StoreError;
use super::commit_hint;
use super::directory::{CORRUPT_TABLES, ignore_not_found};
use super::file_system::{self, FileSystem};
use super::log::OnFailure;
use super::table::Tables;

const MARKER_FILE: &str = "incomplete";
/// With less free space, an error of sled may be due to the full disk, whatever it says.
const MIN_FREE_BYTES: u64 = 4 << 20;

/// A durable flag on tables that started empty: they may lack records that were never pruned.
#[derive(Debug)]
pub struct IncompleteMarker {
    tables: PathBuf,
    fs: Arc<dyn FileSystem>,
    is_set: AtomicBool,
}

/// Opens or creates the tables in `path`. Moves corrupt ones aside, in place of any earlier ones.
pub fn open_or_rebuild(
    path: &Path,
    fs: Arc<dyn FileSystem>,
    on_failure: &OnFailure,
) -> Result<(Tables, IncompleteMarker), StoreError> {
    let open = || {
        // The marker comes first, so that no crash leaves new tables without it.
        if file_system::is_deleted(&path.join("db")) {
            file_system::create_directory(fs.as_ref(), path)?;
            file_system::replace_file(fs.as_ref(), &path.join(MARKER_FILE), &[])?;
        }
        Tables::open(path, fs.clone(), on_failure.clone())
    };
    let tables = match open() {
        Ok(tables) => tables,
        Err(error) => {
            let Some(reason) = corruption(&error) else {
                return Err(error);
            };
            if fs.free_bytes(path)? < MIN_FREE_BYTES {
                return Err(StoreError::io("open", path, ErrorKind::StorageFull.into()));
            }
            let moved_to = set_aside(path, fs.as_ref())?;
            tracing::warn!(
                reason,
                moved_to = %moved_to.display(),
                "the tables are corrupt; rebuilding them from the log and from the other \
                 controllers. `maille check` reports any lost issuance records"
            );
            open()?
        }
    };
    let marker = IncompleteMarker {
        is_set: AtomicBool::new(!file_system::is_deleted(&path.join(MARKER_FILE))),
        tables: path.to_path_buf(),
        fs,
    };
    Ok((tables, marker))
}

/// Describes the corruption, unless the error has another cause, such as a permission or a lock.
fn corruption(error: &StoreError) -> Option<String> {
    match error {
        StoreError::Corrupt { reason, .. } => Some(reason.clone()),
        // sled reports a file that ends too early as an IO error.
        StoreError::Io { source, .. } if source.kind() == ErrorKind::UnexpectedEof => {
            Some(error.full_text())
        }
        _ => None,
    }
}

fn set_aside(path: &Path, fs: &dyn FileSystem) -> Result<PathBuf, StoreError> {
    let target = path.with_file_name(CORRUPT_TABLES);
    ignore_not_found(&target, fs::remove_dir_all(&target))?;
    fs::rename(path, &target).map_err(|error| StoreError::io("rename to", &target, error))?;
    file_system::create_directory(fs, path)?;
    // The hint has its own checksum, and lets the member serve its data without a quorum.
    let [old_hint, new_hint] = [target.as_path(), path].map(|it| it.join(commit_hint::FILE_NAME));
    fs::rename(old_hint, new_hint).ok();
    Ok(target)
}

impl IncompleteMarker {
    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Clears the flag, once no record before the oldest one is lost. Blocks.
    ///
    /// Corrupt tables are then no longer the only copy of anything. They are deleted if the disk
    /// has too little space for the new ones to grow as large.
    pub fn clear(&self) -> Result<(), StoreError> {
        let corrupt = self.tables.with_file_name(CORRUPT_TABLES);
        if let Ok(database) = fs::metadata(corrupt.join("db"))
            && self.fs.free_bytes(&self.tables)? < 2 * database.len()
        {
            ignore_not_found(&corrupt, fs::remove_dir_all(&corrupt))?;
            tracing::info!(path = %corrupt.display(), "deleted the corrupt tables to free space");
        }
        // A removal that a crash undoes is repeated, so it needs no sync.
        let marker = self.tables.join(MARKER_FILE);
        ignore_not_found(&marker, fs::remove_file(&marker))?;
        self.is_set.store(false, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs::File;

    use super::*;
    use crate::file_system::Disk;
    use crate::table::{Row, Table};
    use crate::testing::FullDiskFs;

    fn open(path: &Path) -> Result<(Tables, IncompleteMarker), StoreError> {
        open_or_rebuild(path, Arc::new(Disk), &OnFailure(Arc::new(|_| ())))
    }

    fn row_count(tables: &Tables) -> usize {
        tables.scan(Table::Issuance, &[], usize::MAX).unwrap().len()
    }

    /// Adds a row to the tables, and marks them as complete.
    fn fill(path: &Path) {
        let (tables, marker) = open(path).unwrap();
        marker.clear().unwrap();
        tables.write_deferred(vec![Row {
            table: Table::Issuance,
            key: "1".into(),
            value: Some("record".into()),
        }]);
    }

    #[test]
    fn corrupt_tables_are_set_aside_and_only_the_latest_are_retained() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tables");
        let damages: [fn(&Path) -> std::io::Result<()>; 4] = [
            |path| fs::write(path.join("db"), ""),
            |path| fs::write(path.join("db"), [0xa5; 100_000]),
            |path| fs::remove_file(path.join("db")),
            |path| fs::write(path.join("mark"), "short"),
        ];
        for (number, damage) in damages.into_iter().enumerate() {
            fill(&path);
            fs::write(path.join(commit_hint::FILE_NAME), "hint").unwrap();
            fs::write(path.join(number.to_string()), "").unwrap();
            damage(&path).unwrap();
            // The marker outlasts a restart.
            for _ in 0..2 {
                let (tables, marker) = open(&path).unwrap();
                assert!(marker.is_set() && row_count(&tables) == 0, "{number}");
            }
            let corrupt = directory.path().join(CORRUPT_TABLES);
            assert!(corrupt.join(number.to_string()).exists(), "{number}");
            assert!(path.join(commit_hint::FILE_NAME).exists());
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        }
    }

    #[test]
    fn other_failures_leave_the_tables_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tables");
        fill(&path);

        let holder = File::open(path.join("db")).unwrap();
        holder.lock().unwrap();
        assert!(matches!(open(&path), Err(StoreError::InUse { .. })));
        drop(holder);

        // A file that cannot be opened, even by root.
        let mark = path.join("mark");
        let intact = fs::read(&mark).unwrap();
        fs::remove_file(&mark).unwrap();
        fs::create_dir(&mark).unwrap();
        assert!(matches!(open(&path), Err(StoreError::Io { .. })));
        fs::remove_dir(&mark).unwrap();

        let full_disk = Arc::new(FullDiskFs::default());
        let opened = open_or_rebuild(&path, full_disk, &OnFailure(Arc::new(|_| ())));
        assert!(opened.unwrap_err().is_disk_full());

        fs::write(&mark, intact).unwrap();
        let (tables, marker) = open(&path).unwrap();
        assert!(!marker.is_set() && row_count(&tables) == 1);
        assert!(!directory.path().join(CORRUPT_TABLES).exists());
    }
}
