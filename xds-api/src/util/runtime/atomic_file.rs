//! Atomic replacement of a file: a crash leaves either the old or the new content.
//!
//! The caller names the temporary file. A fixed name lets the next write remove the key or token
//! that a crash has left behind. A lock on that file lets several processes share the name.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Each attempt waits for one write of another process, and few processes share a file.
const MAX_ATTEMPTS: usize = 100;

/// Complete and synced content under a temporary name.
#[derive(Debug)]
#[must_use = "persist or discard the file"]
pub struct StagedFile {
    file: File,
    path: PathBuf,
}

impl StagedFile {
    /// Writes a new file at `path`, which must be in the directory of its target. The umask applies
    /// to `mode`.
    pub fn write(path: PathBuf, mode: u32, content: &[u8]) -> io::Result<Self> {
        let mut file = create_locked(&path, mode)?;
        file.write_all(content)?;
        file.sync_all()?;
        Ok(Self { file, path })
    }

    /// Sets permissions regardless of the umask.
    pub fn set_permissions(&self, permissions: Permissions) -> io::Result<()> {
        self.file.set_permissions(permissions)
    }

    /// Creates or replaces `target`, durably.
    pub fn persist(self, target: &Path) -> io::Result<()> {
        fs::rename(&self.path, target)?;
        sync_parent(target)
    }

    /// Removes the file.
    pub fn discard(self) -> io::Result<()> {
        fs::remove_file(&self.path)
    }
}

/// Syncs the directory of `path`, so that a creation, rename or removal survives a power cut.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    // The parent of a bare file name is empty.
    File::open(path.with_file_name("."))?.sync_all()
}

/// Never reuses a leftover file, which may have wider permissions or be open in another process.
fn create_locked(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(mode);
    for _ in 0..MAX_ATTEMPTS {
        match options.open(path) {
            Ok(file) if lock(&file, path)? => return Ok(file),
            // Another process took the file for a leftover before it was locked.
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => remove_leftover(path)?,
            Err(error) => return Err(error),
        }
    }
    let message = format!("{} is in use; remove it", path.display());
    Err(io::Error::new(ErrorKind::AlreadyExists, message))
}

/// Waits for the writer of a temporary file, and removes the file if that writer has left it.
fn remove_leftover(path: &Path) -> io::Result<()> {
    match File::open(path) {
        Ok(file) if lock(&file, path)? => fs::remove_file(path),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Locks a file, and returns whether it is still at `path`. The previous holder of the lock may
/// have renamed or removed it.
fn lock(file: &File, path: &Path) -> io::Result<bool> {
    // A file system without locks must still be usable by one process.
    if file.lock().is_err() {
        return Ok(true);
    }
    let inode = file.metadata()?.ino();
    Ok(fs::metadata(path).is_ok_and(|current| current.ino() == inode))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_leftover_is_removed_and_never_receives_the_content() {
        let directory = tempfile::tempdir().unwrap();
        let [temporary, target] = ["key.new", "key"].map(|name| directory.path().join(name));
        drop(StagedFile::write(temporary.clone(), 0o444, b"old").unwrap());
        let reader = File::open(&temporary).unwrap();

        let staged = StagedFile::write(temporary.clone(), 0o400, b"secret").unwrap();
        assert!(!target.exists());
        staged.persist(&target).unwrap();

        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read(&target).unwrap(), b"secret");
        assert_eq!(fs::metadata(&target).unwrap().mode() & 0o777, 0o400);
        assert!(!temporary.exists());
    }
}
