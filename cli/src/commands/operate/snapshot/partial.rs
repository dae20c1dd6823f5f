//! Files that are still being written. A snapshot gets its name only when it is complete and on
//! disk, so that neither a crash nor a full disk leaves a damaged one.

use std::fs::{self, DirEntry, File};
use std::io::ErrorKind::{
    InvalidInput, NotFound, PermissionDenied, QuotaExceeded, StorageFull, Unsupported,
};
use std::io::{self, BufReader};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::time::Duration;

use cli_core::printer::eprint;
use tempfile::NamedTempFile;
use xds_api::snapshot_file::{SnapshotDecoder, SnapshotFileError};

const PREFIX: &str = ".maille-partial-";
/// Writing takes seconds, so the writer of an older partial file was killed.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Creates a file under a unique name, so that a killed process does not block a later one. Only
/// its owner can read it, because it gets token hashes and sealed keys.
pub(super) fn create(directory: &Path) -> io::Result<NamedTempFile> {
    let partial = NamedTempFile::with_prefix_in(PREFIX, directory)?;
    // Shows other runs that the file is in use. Without locks, its age does.
    partial.as_file().try_lock().ok();
    Ok(partial)
}

/// Reads a written file back, and fails unless it is a complete snapshot.
pub(super) fn verify(partial: &NamedTempFile) -> Result<(), SnapshotFileError> {
    let file = partial.reopen().map_err(SnapshotFileError::Io)?;
    SnapshotDecoder::new(BufReader::new(file))?
        .verify()
        .map(drop)
}

/// Gives a synced file its name, unless that exists.
pub(super) fn persist(partial: NamedTempFile, file: &Path) -> io::Result<()> {
    let file = std::path::absolute(file)?;
    let directory = file.parent().unwrap_or(&file);
    partial.persist_noclobber(&file)?;
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        // The directory is write-only, or on a network file system that cannot sync one.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

/// Replaces `file` atomically. A crash may undo that, but leaves one of the two.
pub(super) fn replace(partial: NamedTempFile, file: &Path) -> io::Result<()> {
    verify(&partial).map_err(io::Error::other)?;
    let original = fs::metadata(file)?;
    let new = partial.as_file();
    // Scripts find the newest backup by its time, and root may run this in another user's
    // directory. Some network file systems refuse these changes.
    new.set_modified(original.modified()?).ok();
    fchown(new, Some(original.uid()), Some(original.gid())).ok();
    new.set_permissions(original.permissions()).ok();
    new.sync_all()?;
    partial.persist(file)?;
    Ok(())
}

/// Deletes the partial files that `is_abandoned` selects, and returns their total size.
pub(super) fn delete_abandoned(
    directory: &Path,
    is_abandoned: fn(&DirEntry) -> bool,
) -> io::Result<u64> {
    let mut freed = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_abandoned(&entry) {
            freed += entry.metadata().map_or(0, |metadata| metadata.len());
            delete(&entry.path())?;
        }
    }
    Ok(freed)
}

pub(super) fn is_old(entry: &DirEntry) -> bool {
    let modified = entry.metadata().and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > LIFETIME))
}

/// Also selects a recent file whose writer was killed. If a writer takes no lock, or another host
/// cannot see it, that writer's run fails and deletes nothing.
pub(super) fn is_old_or_unlocked(entry: &DirEntry) -> bool {
    let file = File::options().write(true).open(entry.path());
    is_old(entry) || file.is_ok_and(|file| file.try_lock().is_ok())
}

pub(super) fn delete(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        // Several hosts may share the directory.
        Err(error) if error.kind() == NotFound => Ok(()),
        result => result.inspect(|()| eprint(&format!("deleted {}", file.display()))),
    }
}

pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn write_atomic(file: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut partial = create(file.parent().expect("a directory"))?;
        partial.write_all(bytes)?;
        persist(partial, file)
    }

    #[test]
    fn only_its_owner_can_read_a_saved_snapshot() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"sealed").expect("write succeeds");
        let mode = std::fs::metadata(&file).expect("file exists").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }

    #[test]
    fn concurrently_created_snapshot_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("mesh.snapshot");
        write_atomic(&file, b"first").expect("write succeeds");
        let error = write_atomic(&file, b"second").expect_err("file already exists");
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&file).expect("file exists"), b"first");
        let entries = std::fs::read_dir(dir.path()).expect("directory is readable");
        assert_eq!(entries.count(), 1, "the temporary file was left behind");
    }

    #[test]
    fn a_partial_file_is_abandoned_once_its_writer_has_exited() {
        let dir = tempfile::tempdir().expect("temp dir");
        let running = create(dir.path()).expect("the file is created");
        fs::write(dir.path().join(format!("{PREFIX}killed")), "12345").expect("write succeeds");
        let freed = |rule| delete_abandoned(dir.path(), rule).expect("deletion succeeds");
        assert_eq!(freed(is_old), 0);
        assert_eq!(freed(is_old_or_unlocked), 5);
        assert!(running.path().exists());
    }
}
