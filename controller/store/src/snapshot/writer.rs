//! Writing a snapshot file from chunks, or receiving one as raw bytes.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use xds_api::snapshot_file::SnapshotEncoder;

use super::format::SnapshotHeader;
use super::reader::{SnapshotFile, inspect};
use crate::StoreError;
use crate::file_system::{FileSystem, sync_file};

/// A snapshot file being written.
#[derive(Debug)]
pub struct SnapshotWriter {
    encoder: SnapshotEncoder<BufWriter<File>>,
    pending: PendingSnapshot,
}

/// A snapshot file being received.
#[derive(Debug)]
pub struct SnapshotReceiver {
    file: BufWriter<File>,
    pending: PendingSnapshot,
}

/// A snapshot file that is not published yet. Deleted on drop.
#[derive(Debug)]
pub struct PendingSnapshot {
    path: PathBuf,
    is_published: bool,
}

impl SnapshotWriter {
    pub(super) fn create(path: &Path, header: &SnapshotHeader) -> Result<Self, StoreError> {
        let failed = |e| StoreError::io("create", path, e);
        let file = File::create(path).map_err(failed)?;
        Ok(Self {
            pending: PendingSnapshot::new(path),
            encoder: SnapshotEncoder::new(BufWriter::new(file), &header.encode())
                .map_err(failed)?,
        })
    }

    /// Writes the body's next bytes.
    pub fn write(&mut self, data: &[u8]) -> Result<(), StoreError> {
        self.encoder
            .write(data)
            .map_err(|e| StoreError::io("write", &self.pending.path, e))
    }

    /// Writes the trailer.
    pub fn finish(self) -> Result<PendingSnapshot, StoreError> {
        self.encoder
            .finish()
            .map_err(|e| StoreError::io("write", &self.pending.path, e))?;
        Ok(self.pending)
    }
}

impl SnapshotReceiver {
    pub(super) fn create(path: &Path) -> Result<Self, StoreError> {
        let file = File::create(path).map_err(|e| StoreError::io("create", path, e))?;
        Ok(Self {
            file: BufWriter::new(file),
            pending: PendingSnapshot::new(path),
        })
    }

    /// Writes the file's next bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file
            .write_all(bytes)
            .map_err(|e| StoreError::io("write", &self.pending.path, e))
    }

    /// Flushes the file after the last bytes.
    pub fn finish(mut self) -> Result<PendingSnapshot, StoreError> {
        self.file
            .flush()
            .map_err(|e| StoreError::io("write", &self.pending.path, e))?;
        Ok(self.pending)
    }
}

impl PendingSnapshot {
    fn new(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            is_published: false,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file back. Fails if it is incomplete or corrupt.
    pub fn verify(&self) -> Result<(), StoreError> {
        inspect(&self.path).map(drop)
    }

    /// Keeps the file, which has been renamed to its final name.
    pub(super) fn mark_published(mut self) {
        self.is_published = true;
    }

    /// Syncs the file and reads it back.
    pub(super) fn sync_and_verify(&self, fs: &dyn FileSystem) -> Result<SnapshotFile, StoreError> {
        let file = File::open(&self.path).map_err(|e| StoreError::io("open", &self.path, e))?;
        sync_file(fs, &file, &self.path)?;
        SnapshotFile::open(&self.path)
    }
}

impl Drop for PendingSnapshot {
    fn drop(&mut self) {
        if !self.is_published
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove an unfinished snapshot; it will be removed at the next start");
        }
    }
}
