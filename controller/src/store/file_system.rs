//! How bytes reach the disk for good: the one seam behind which a test can lie.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::StoreError;
use super::disk_space::DiskMonitor;

/// The calls that make data durable, and what there is to write to. The product uses [`Disk`]; a test stands in to fail a sync or to leave one out.
pub trait FileSystem: Send + Sync + Debug + 'static {
    /// Returns once the file's data, and the size needed to read it, survive a power cut.
    fn sync_data(&self, file: &File) -> io::Result<()>;

    /// Returns once names in the directory survive a power cut.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// What may still be written to the file system of `path`, in bytes.
    fn free_bytes(&self, path: &Path) -> Result<u64, StoreError> {
        Ok(DiskMonitor::new(path, None).usage()?.free)
    }
}

/// The disk itself.
#[derive(Debug, Default, Clone, Copy)]
pub struct Disk;

impl FileSystem for Disk {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

/// Writes a small file so that after a power cut it is the old one or the new one, never a part.
pub fn replace_file(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let temporary = temporary_path(path);
    let mut file = File::create(&temporary).map_err(|e| StoreError::io("create", &temporary, e))?;
    file.write_all(bytes)
        .map_err(|e| StoreError::io("write", &temporary, e))?;
    fs.sync_data(&file)
        .map_err(|e| StoreError::io("sync", &temporary, e))?;
    fs::rename(&temporary, path).map_err(|e| StoreError::io("rename to", path, e))?;
    let parent = parent_of(path);
    fs.sync_directory(parent)
        .map_err(|e| StoreError::io("sync the directory", parent, e))
}

/// Makes a directory and its name durable. An existing one is fine.
pub fn create_directory(fs: &dyn FileSystem, path: &Path) -> Result<(), StoreError> {
    fs::create_dir_all(path).map_err(|e| StoreError::io("create the directory", path, e))?;
    let parent = parent_of(path);
    fs.sync_directory(parent)
        .map_err(|e| StoreError::io("sync the directory", parent, e))
}

/// Opens a file for reading and writing.
pub fn open_file(path: &Path) -> Result<File, StoreError> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .map_err(|e| StoreError::io("open", path, e))
}

fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use super::*;

    /// A disk that is full until it is given room.
    #[derive(Debug, Default)]
    pub(crate) struct FullDiskFs {
        has_space: AtomicBool,
        /// How often room was asked for beside the snapshots.
        space_checks: AtomicU32,
    }

    impl FullDiskFs {
        pub(crate) fn free_up_space(&self) {
            self.has_space.store(true, Ordering::SeqCst);
        }

        pub(crate) fn space_checks(&self) -> u32 {
            self.space_checks.load(Ordering::SeqCst)
        }
    }

    impl FileSystem for FullDiskFs {
        fn sync_data(&self, file: &File) -> io::Result<()> {
            Disk.sync_data(file)
        }

        fn sync_directory(&self, path: &Path) -> io::Result<()> {
            Disk.sync_directory(path)
        }

        fn free_bytes(&self, path: &Path) -> Result<u64, StoreError> {
            if path.ends_with("snapshots") {
                self.space_checks.fetch_add(1, Ordering::SeqCst);
            }
            Ok(match self.has_space.load(Ordering::SeqCst) {
                true => u64::MAX,
                false => 0,
            })
        }
    }

    /// Makes nothing durable on the thread of a writer: that one panics.
    #[derive(Debug)]
    pub(crate) struct PanickingFs;

    impl FileSystem for PanickingFs {
        fn sync_data(&self, file: &File) -> io::Result<()> {
            let thread = std::thread::current();
            let is_writer = thread.name().is_some_and(|name| name.ends_with("-writer"));
            assert!(!is_writer, "on purpose");
            Disk.sync_data(file)
        }

        fn sync_directory(&self, path: &Path) -> io::Result<()> {
            Disk.sync_directory(path)
        }
    }
}
