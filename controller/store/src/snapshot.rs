//! Snapshot files. A snapshot is written beside the old one, synced, renamed and read back before
//! it is used. [`xds_api::snapshot_file`] has the framing.

mod format;
mod reader;
mod writer;

use parking_lot::Mutex;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xds_api::snapshot_file::MAX_CHUNK_BYTES;

use super::StoreError;
use super::file_system::{self, FileSystem};
use super::log::{Position, SEGMENT_BYTES};

pub use format::SnapshotHeader;
pub use reader::{SnapshotFile, SnapshotInfo, inspect};
pub use writer::{PendingSnapshot, SnapshotReceiver, SnapshotWriter};

/// Space to leave free after a snapshot, because the log keeps growing while it is written.
const LOG_HEADROOM: u64 = SEGMENT_BYTES;

/// The snapshots of a data directory.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    path: PathBuf,
    fs: Arc<dyn FileSystem>,
    current: Arc<Mutex<Option<SnapshotFile>>>,
}

/// The result of trying to publish a file.
enum PublishOutcome {
    Published(SnapshotFile),
    /// This existing snapshot is newer.
    Superseded(SnapshotFile),
}

impl SnapshotStore {
    /// Opens the directory and selects the newest snapshot that passes verification, by the
    /// position in its header.
    pub fn open(path: &Path, fs: Arc<dyn FileSystem>) -> Result<Self, StoreError> {
        file_system::create_directory(fs.as_ref(), path)?;
        remove_unfinished(path)?;
        let mut current: Option<SnapshotFile> = None;
        let mut corruption = None;
        for name in list(path)? {
            match SnapshotFile::open(&path.join(&name)) {
                Ok(file) => {
                    current = current
                        .into_iter()
                        .chain([file])
                        .max_by_key(|file| file.header().position);
                }
                Err(error @ StoreError::Format { .. }) => return Err(error),
                Err(error) => {
                    tracing::error!(error = error.full_text(), "a snapshot is corrupt");
                    corruption = Some(error);
                }
            }
        }
        if current.is_none()
            && let Some(error) = corruption
        {
            return Err(error);
        }
        Ok(Self {
            path: path.to_path_buf(),
            fs,
            current: Arc::new(Mutex::new(current)),
        })
    }

    /// Returns the newest verified snapshot.
    pub fn current(&self) -> Option<SnapshotFile> {
        self.current.lock().clone()
    }

    /// Fails if the disk has no space for `bytes` of snapshot data.
    pub fn check_space(&self, bytes: u64) -> Result<(), StoreError> {
        let (free, needed) = (self.fs.free_bytes(&self.path)?, bytes + LOG_HEADROOM);
        if free >= needed {
            return Ok(());
        }
        let text = format!(
            "{} MiB are free, and {} MiB are needed",
            free >> 20,
            (needed >> 20) + 1
        );
        let error = io::Error::new(io::ErrorKind::StorageFull, text);
        Err(StoreError::io("write a snapshot to", &self.path, error))
    }

    /// Starts writing a snapshot of the local state.
    pub fn create(&self, header: &SnapshotHeader) -> Result<SnapshotWriter, StoreError> {
        SnapshotWriter::create(&self.temp_path(), header)
    }

    /// Starts receiving a snapshot file.
    pub fn receive(&self) -> Result<SnapshotReceiver, StoreError> {
        SnapshotReceiver::create(&self.temp_path())
    }

    /// Syncs, renames and verifies a written file. Fails if it is older than the current snapshot.
    pub fn publish(&self, unpublished: PendingSnapshot) -> Result<SnapshotFile, StoreError> {
        match self.try_publish(unpublished)? {
            PublishOutcome::Published(file) => Ok(file),
            PublishOutcome::Superseded(_) => Err(StoreError::Rejected(
                "a newer snapshot already exists".into(),
            )),
        }
    }

    /// Publishes a written file unless a newer one exists. Returns the newest snapshot.
    pub fn publish_unless_newer(
        &self,
        unpublished: PendingSnapshot,
    ) -> Result<SnapshotFile, StoreError> {
        match self.try_publish(unpublished)? {
            PublishOutcome::Published(file) | PublishOutcome::Superseded(file) => Ok(file),
        }
    }

    fn try_publish(&self, unpublished: PendingSnapshot) -> Result<PublishOutcome, StoreError> {
        let file = unpublished.sync_and_verify(self.fs.as_ref())?;
        let mut current = self.current.lock();
        if let Some(existing) = current.as_ref()
            && existing.header().position > file.header().position
        {
            return Ok(PublishOutcome::Superseded(existing.clone()));
        }
        let path = self.path.join(file_name(file.header().position));
        fs::rename(unpublished.path(), &path).map_err(|e| StoreError::io("rename to", &path, e))?;
        unpublished.mark_published();
        file_system::sync_directory(self.fs.as_ref(), &self.path)?;
        let published = SnapshotFile::open(&path)?;
        let previous = current.replace(published.clone());

        self.prune(&published, previous.as_ref())?;
        Ok(PublishOutcome::Published(published))
    }

    /// Copies a snapshot in from another directory. A snapshot in this directory is returned as is.
    pub fn adopt(&self, file: SnapshotFile) -> Result<SnapshotFile, StoreError> {
        if file.path().parent() == Some(&self.path) {
            return Ok(file);
        }
        let mut receiver = self.receive()?;
        let mut offset = 0;
        loop {
            let chunk = file.read_raw(offset, MAX_CHUNK_BYTES)?;
            if chunk.is_empty() {
                return self.publish(receiver.finish()?);
            }
            receiver.write(&chunk)?;
            offset += chunk.len() as u64;
        }
    }

    /// Removes all snapshots but the current one, and the previous one as a fallback.
    fn prune(
        &self,
        current: &SnapshotFile,
        previous: Option<&SnapshotFile>,
    ) -> Result<(), StoreError> {
        for name in list(&self.path)? {
            let path = self.path.join(name);
            if path != current.path() && previous.is_none_or(|previous| path != previous.path()) {
                fs::remove_file(&path).map_err(|e| StoreError::io("remove", &path, e))?;
            }
        }
        Ok(())
    }

    /// Returns a unique temporary path, because building and receiving may overlap.
    fn temp_path(&self) -> PathBuf {
        self.path.join(format!("{}.tmp", uuid::Uuid::new_v4()))
    }
}

fn file_name(position: Option<Position>) -> String {
    let position = position.unwrap_or_default();
    format!(
        "{:016x}-{:016x}-{:016x}.snapshot",
        position.index, position.term, position.leader
    )
}

/// Returns whether [`file_name`] can produce `name`. Other files, such as backups, are ignored.
fn is_file_name(name: &str) -> bool {
    let is_number = |part: &str| part.len() == 16 && u64::from_str_radix(part, 16).is_ok();
    name.strip_suffix(".snapshot")
        .is_some_and(|stem| stem.split('-').map(is_number).eq([true; 3]))
}

fn list(path: &Path) -> Result<Vec<String>, StoreError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path).map_err(|e| StoreError::io("list", path, e))? {
        let entry = entry.map_err(|e| StoreError::io("list", path, e))?;
        if let Ok(name) = entry.file_name().into_string()
            && is_file_name(&name)
        {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn remove_unfinished(path: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(path).map_err(|e| StoreError::io("list", path, e))? {
        let entry = entry.map_err(|e| StoreError::io("list", path, e))?;
        if entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "tmp")
        {
            fs::remove_file(entry.path())
                .map_err(|e| StoreError::io("remove", &entry.path(), e))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
