//! Storage errors, with advice for the operator.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use controller_core::util::telemetry::error_chain;

/// A storage error. `Clone`, because one failed sync is reported to every waiting writer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// A system call failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The attempted action, as a verb.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// The data on disk differs from what was acknowledged. Never repaired in place: a voter that
    /// lost part of its log could elect a leader that lacks a committed entry.
    #[error(
        "{} is corrupt: {reason}. Nothing was changed. Move the data directory aside, remove this \
         member from the cluster (`maille members remove`), and join it again with an empty \
         directory and a controller token. If no other member is left, restore a snapshot (`maille \
         snapshot restore`)",
        path.display()
    )]
    Corrupt {
        path: PathBuf,
        /// Where the corruption is, and what was expected.
        reason: String,
    },
    /// The file was written by a newer version.
    #[error("{} has format {found}, but this version supports formats up to {supported}; run the version that wrote it", path.display())]
    Format {
        path: PathBuf,
        found: u32,
        /// The newest format that this version supports.
        supported: u32,
    },
    /// A file or directory belongs to another cluster, node or data directory.
    #[error("{} belongs to another {kind}: found {found}, expected {expected}. Use this controller's own directory, or an empty one", path.display())]
    Foreign {
        path: PathBuf,
        /// Which identity differs.
        kind: &'static str,
        /// The identity in the file.
        found: String,
        expected: String,
    },
    /// Another process has locked the directory.
    #[error("{} is in use by another process; stop that process, or give this controller its own data directory", path.display())]
    InUse { path: PathBuf },
    /// An earlier write or sync failed. No more writes are accepted, because the kernel may have
    /// discarded the unwritten pages.
    #[error("the store is closed after a failure: {0}")]
    Closed(String),
    /// The request is invalid or cannot be stored.
    #[error("{0}")]
    Rejected(String),
}

impl StoreError {
    /// Wraps an IO error on `path`.
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_path_buf(),
            source: Arc::new(source),
        }
    }

    pub fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_path_buf(),
            reason: reason.into(),
        }
    }

    /// Fails unless a file has the format that this version supports.
    pub(super) fn check_format(path: &Path, found: u32, supported: u32) -> Result<(), Self> {
        if found == supported {
            return Ok(());
        }
        Err(Self::Format {
            path: path.to_path_buf(),
            found,
            supported,
        })
    }

    /// Adapts the error to a backup file: the advice for a corrupt data directory does not apply.
    #[must_use]
    pub fn for_backup(self) -> Self {
        match self {
            Self::Corrupt { path, reason } => Self::Rejected(format!(
                "{} is corrupt: {reason}. Nothing was changed. Copy the file again, or use another \
                 backup",
                path.display()
            )),
            other => other,
        }
    }

    /// Returns whether the disk is out of space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }

    /// Formats the error with its chain of sources, for logs and for conversion to other error
    /// types.
    pub fn full_text(&self) -> String {
        error_chain(self)
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        let kind = if error.is_disk_full() {
            io::ErrorKind::StorageFull
        } else {
            io::ErrorKind::Other
        };
        io::Error::new(kind, error)
    }
}
