//! Atomic writes of a secrets directory and of its files: each appears complete and synced, or not
//! at all.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use xds_api::runtime::atomic_file::{StagedFile, sync_parent};

/// A directory under a temporary name, which is removed on drop unless it is finished.
pub(super) struct AtomicDirectory {
    partial: PathBuf,
    target: PathBuf,
    finished: bool,
}

impl AtomicDirectory {
    /// Creates the temporary directory for `target`, and any missing parents.
    pub(super) fn create(target: &Path) -> io::Result<Self> {
        let mut partial = target.as_os_str().to_owned();
        partial.push(format!(".partial-{}", uuid::Uuid::new_v4().simple()));
        let partial = PathBuf::from(partial);
        if let Some(parent) = target.parent() {
            fs::create_dir_all(parent)?;
        }
        DirBuilder::new().mode(0o700).create(&partial)?;
        Ok(Self {
            partial,
            target: target.to_owned(),
            finished: false,
        })
    }

    pub(super) fn write(&self, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
        replace_file(&self.partial, name, mode, bytes)
    }

    /// Renames the directory to its target. Fails if the target exists and is not an empty
    /// directory.
    pub(super) fn finish(mut self) -> io::Result<()> {
        fs::rename(&self.partial, &self.target)?;
        self.finished = true;
        sync_parent(&self.target)
    }
}

impl Drop for AtomicDirectory {
    fn drop(&mut self) {
        if !self.finished {
            // Ignore errors: the original failure is the one to report.
            fs::remove_dir_all(&self.partial).ok();
        }
    }
}

/// Creates or replaces a file in `directory`.
pub(super) fn replace_file(
    directory: &Path,
    name: &str,
    mode: u32,
    bytes: &[u8],
) -> io::Result<()> {
    StagedFile::write(directory.join(".partial"), mode, bytes)?.persist(&directory.join(name))
}

/// Removes a file from `directory`, if it exists.
pub(super) fn remove_file(directory: &Path, name: &str) -> io::Result<()> {
    let path = directory.join(name);
    match fs::remove_file(&path) {
        Ok(()) => sync_parent(&path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Whether the path is absent or an empty directory.
pub(super) fn is_absent_or_empty(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}
