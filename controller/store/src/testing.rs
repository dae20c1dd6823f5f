//! File systems that fail, for tests.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use super::StoreError;
use super::file_system::{Disk, FileSystem};

/// A disk that is full until `free_up_space` is called.
#[derive(Debug, Default)]
pub struct FullDiskFs {
    has_space: AtomicBool,
    /// How often the snapshot directory's free space was checked.
    space_checks: AtomicU32,
}

impl FullDiskFs {
    pub fn free_up_space(&self) {
        self.has_space.store(true, Ordering::SeqCst);
    }

    pub fn space_checks(&self) -> u32 {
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
        Ok(if self.has_space.load(Ordering::SeqCst) {
            u64::MAX
        } else {
            0
        })
    }
}

/// Panics on any sync from a writer thread.
#[derive(Debug)]
pub struct PanickingFs;

impl FileSystem for PanickingFs {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        let thread = std::thread::current();
        let is_writer = thread.name().is_some_and(|name| name.ends_with("-writer"));
        assert!(!is_writer, "intentional panic");
        Disk.sync_data(file)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        Disk.sync_directory(path)
    }
}
