//! What can go wrong with the disk, and what to do about it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::telemetry::error_chain;

/// Why the store refused or failed. Clonable, because one failed sync answers every writer that waited for it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The operating system refused.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was attempted, as a verb.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: Arc<io::Error>,
    },
    /// What is on the disk is not what was acknowledged. Never repaired in place: a voter that lost a part of its log could elect a leader that
    /// lacks a committed entry.
    #[error(
        "{} is corrupt: {reason}. Nothing was changed. Move the data directory aside, remove this \
         member from the cluster (`maille members remove`), and join it again with an empty \
         directory and a controller token. If no other member is left, restore a snapshot (`maille \
         snapshot restore`)",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where, and what was expected.
        reason: String,
    },
    /// The file was written by a newer version.
    #[error("{} has format {found}, but this version supports formats up to {supported}; run the version that wrote it", path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u32,
        /// The newest that this version reads.
        supported: u32,
    },
    /// A file or a directory that belongs to another cluster, node or directory.
    #[error("{} belongs to another {kind}: found {found}, expected {expected}. Use this controller's own directory, or an empty one", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// Which identity differs.
        kind: &'static str,
        /// What the file says.
        found: String,
        /// What it should say.
        expected: String,
    },
    /// Another process holds the directory.
    #[error("{} is in use by another process; stop that process, or give this controller its own data directory", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier write or sync failed. Nothing is written after that, because the kernel may have dropped what it could not write.
    #[error("the store is closed after a failure: {0}")]
    Closed(String),
    /// The caller asked for what cannot be stored.
    #[error("{0}")]
    Rejected(String),
}

impl StoreError {
    /// Wraps what the system said about `path`.
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_path_buf(),
            source: Arc::new(source),
        }
    }

    /// A file whose content is not what was written.
    pub fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_path_buf(),
            reason: reason.into(),
        }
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

    /// Whether the system said that there is no room.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }

    /// The text with its causes, for logs and for errors that cross to another vocabulary.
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
