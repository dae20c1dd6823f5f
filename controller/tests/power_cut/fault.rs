//! Fault injection: a disk that reports a sync as done without performing it.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use controller_store::file_system::{Disk, FileSystem};

/// The files whose syncs are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncFault {
    /// No files: the production behaviour.
    None,
    /// The log segments.
    Log,
    /// sled's file.
    Tables,
}

impl SyncFault {
    const ALL: [Self; 3] = [Self::None, Self::Log, Self::Tables];

    /// Returns the fault's command-line name.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Log => "log",
            Self::Tables => "tables",
        }
    }

    /// Parses a command-line name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    fn affects(self, path: &Path) -> bool {
        match self {
            Self::None => false,
            Self::Log => path.extension().is_some_and(|extension| extension == "log"),
            Self::Tables => path.ends_with("tables/db"),
        }
    }
}

impl FileSystem for SyncFault {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        if self.affects(&path_of(file)?) {
            Ok(())
        } else {
            Disk.sync_data(file)
        }
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        Disk.sync_directory(path)
    }
}

fn path_of(file: &File) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}
