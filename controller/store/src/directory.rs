//! The data directory: its lock, its random ID, and the cluster and node that it belongs to.
//!
//! A node ID alone cannot distinguish a wiped disk from the voter that it replaced. The directory
//! ID can.

use parking_lot::{Mutex, MutexGuard};
use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use uuid::Uuid;

use super::StoreError;
use super::file_system::{self, FileSystem};

const FORMAT: u32 = 1;
const IDENTITY_FILE: &str = "identity";
const LOCK_FILE: &str = "lock";
/// A marker file that exists once the member has left its cluster.
const LEFT_MARKER: &str = "left";
/// The subdirectory that corrupt tables are moved to.
pub(super) const CORRUPT_TABLES: &str = "tables.corrupt";
/// The subdirectories that hold a member's data.
const DATA_DIRS: [&str; 4] = ["log", "tables", CORRUPT_TABLES, "snapshots"];

/// The fixed paths without which a member cannot start.
const REQUIRED_PATHS: [&str; 5] = [
    IDENTITY_FILE,
    "log/mark",
    "tables/mark",
    "tables/db",
    "snapshots",
];

/// A random ID, generated when a data directory is created and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DirectoryId(Uuid);

impl DirectoryId {
    /// Generates a new ID.
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(Uuid::from_bytes(bytes))
    }

    pub fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// Parses a UUID string.
    pub fn parse(text: &str) -> Option<Self> {
        Uuid::parse_str(text).ok().map(Self)
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster member that a directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryMembership {
    pub cluster: String,
    pub node: u64,
}

/// The contents of the identity file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryIdentity {
    pub directory: DirectoryId,
    /// `None` until the directory has joined a cluster.
    pub membership: Option<DirectoryMembership>,
}

/// A data directory, locked by this process.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Mutex<DirectoryIdentity>,
    fs: Arc<dyn FileSystem>,
    /// The lock is held while this file is open.
    lock: Mutex<Option<File>>,
}

impl DataDirectory {
    /// Opens and locks the directory. Creates it if it is missing, and clears it if its member has
    /// left.
    pub fn open(path: &Path, fs: Arc<dyn FileSystem>) -> Result<Self, StoreError> {
        file_system::create_directory(fs.as_ref(), path)?;
        let lock = lock(path)?;
        if path.join(LEFT_MARKER).exists() {
            clear(path, fs.as_ref())?;
        }
        let file = path.join(IDENTITY_FILE);
        let identity = match fs::read_to_string(&file) {
            Ok(text) => parse(&file, &text)?,
            Err(e) if e.kind() == ErrorKind::NotFound => create(path, fs.as_ref())?,
            Err(e) => return Err(StoreError::io("read", &file, e)),
        };
        Ok(Self {
            path: path.to_path_buf(),
            identity: Mutex::new(identity),
            fs,
            lock: Mutex::new(Some(lock)),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file system interface used for syncs.
    pub fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.fs
    }

    fn lock_identity(&self) -> MutexGuard<'_, DirectoryIdentity> {
        self.identity.lock()
    }

    pub fn identity(&self) -> DirectoryIdentity {
        self.lock_identity().clone()
    }

    pub fn id(&self) -> DirectoryId {
        self.identity().directory
    }

    /// Returns the deleted files of a running member, other than log segments and snapshots.
    pub fn missing_files(&self) -> Vec<PathBuf> {
        let paths = REQUIRED_PATHS.iter().map(|name| self.path.join(name));
        paths.filter(|path| file_system::is_deleted(path)).collect()
    }

    /// Moves the data of an unlocked directory into its new subdirectory `name`, whether or not it
    /// is readable.
    pub fn set_aside(path: &Path, name: &str, fs: &dyn FileSystem) -> Result<(), StoreError> {
        let (_lock, target) = (lock(path)?, path.join(name));
        file_system::create_directory(fs, &target)?;
        // The identity goes first. With it and without its log, a voter could vote twice.
        for entry in [IDENTITY_FILE].into_iter().chain(DATA_DIRS) {
            let source = path.join(entry);
            ignore_not_found(&source, fs::rename(&source, target.join(entry)))?;
            file_system::sync_directory(fs, &target)?;
            file_system::sync_directory(fs, path)?;
        }
        Ok(())
    }

    /// Releases the lock. Nothing may be written to the directory afterwards.
    pub fn release(&self) {
        drop(self.lock.lock().take());
    }

    /// Persists the membership. Fails if the directory already has a different one.
    pub fn join(&self, membership: DirectoryMembership) -> Result<(), StoreError> {
        let mut identity = self.lock_identity();
        if let Some(current) = &identity.membership {
            if *current == membership {
                return Ok(());
            }
            return Err(StoreError::Foreign {
                path: self.path.clone(),
                kind: "cluster member",
                found: format!("node {} of cluster {}", current.node, current.cluster),
                expected: format!("node {} of cluster {}", membership.node, membership.cluster),
            });
        }
        self.rewrite(&mut identity, membership)
    }

    /// Persists a new node ID in the same cluster, so that peers of the old node do not recognize
    /// it.
    pub fn reassign_node(&self, node: u64) -> Result<(), StoreError> {
        let mut identity = self.lock_identity();
        let Some(current) = identity.membership.clone() else {
            let path = self.path.display();
            let text = format!("{path} does not belong to a cluster member");
            return Err(StoreError::Rejected(text));
        };
        self.rewrite(&mut identity, DirectoryMembership { node, ..current })
    }

    fn rewrite(
        &self,
        identity: &mut DirectoryIdentity,
        membership: DirectoryMembership,
    ) -> Result<(), StoreError> {
        let next = DirectoryIdentity {
            membership: Some(membership),
            ..identity.clone()
        };
        let path = self.path.join(IDENTITY_FILE);
        file_system::replace_file(self.fs.as_ref(), &path, render(&next).as_bytes())?;
        *identity = next;
        Ok(())
    }

    /// Marks the directory as having left its cluster. The next `open` clears it.
    pub fn leave(&self) -> Result<(), StoreError> {
        file_system::replace_file(self.fs.as_ref(), &self.path.join(LEFT_MARKER), &[])?;
        self.lock_identity().membership = None;
        Ok(())
    }
}

fn lock(path: &Path) -> Result<File, StoreError> {
    let file = path.join(LOCK_FILE);
    let lock = File::create(&file).map_err(|e| StoreError::io("create", &file, e))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(StoreError::InUse {
            path: path.to_path_buf(),
        }),
        Err(TryLockError::Error(e)) => Err(StoreError::io("lock", &file, e)),
    }
}

/// Deletes a former member's data. The marker goes last, so that an interrupted run is resumed.
fn clear(path: &Path, fs: &dyn FileSystem) -> Result<(), StoreError> {
    let [identity, marker] = [IDENTITY_FILE, LEFT_MARKER].map(|name| path.join(name));
    for name in DATA_DIRS {
        let data = path.join(name);
        ignore_not_found(&data, fs::remove_dir_all(&data))?;
    }
    ignore_not_found(&identity, fs::remove_file(&identity))?;
    file_system::sync_directory(fs, path)?;
    ignore_not_found(&marker, fs::remove_file(&marker))?;
    file_system::sync_directory(fs, path)?;
    tracing::info!(path = %path.display(), "cleared the data directory because its controller had left the cluster");
    Ok(())
}

/// Converts the result of a removal, treating a missing file as success.
pub(super) fn ignore_not_found(path: &Path, outcome: io::Result<()>) -> Result<(), StoreError> {
    match outcome {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(StoreError::io("remove", path, e)),
        _ => Ok(()),
    }
}

fn create(path: &Path, fs: &dyn FileSystem) -> Result<DirectoryIdentity, StoreError> {
    for name in DATA_DIRS {
        if path.join(name).exists() {
            let reason = "the file is missing, but the directory contains data";
            return Err(StoreError::corrupt(&path.join(IDENTITY_FILE), reason));
        }
    }
    let identity = DirectoryIdentity {
        directory: DirectoryId::random(),
        membership: None,
    };
    file_system::replace_file(fs, &path.join(IDENTITY_FILE), render(&identity).as_bytes())?;
    Ok(identity)
}

fn render(identity: &DirectoryIdentity) -> String {
    let directory = identity.directory;
    let mut text = format!("maille-directory {FORMAT}\ndirectory {directory}\n");
    if let Some(DirectoryMembership { cluster, node }) = &identity.membership {
        text.push_str(&format!("cluster {cluster}\nnode {node}\n"));
    }
    let checksum = crc32c::crc32c(text.as_bytes());
    text.push_str(&format!("crc32c {checksum:08x}\n"));
    text
}

fn parse(path: &Path, text: &str) -> Result<DirectoryIdentity, StoreError> {
    let corrupt = |reason: &str| StoreError::corrupt(path, reason);
    let (content, checksum) = text
        .rsplit_once("crc32c ")
        .ok_or_else(|| corrupt("it has no checksum"))?;
    if u32::from_str_radix(checksum.trim(), 16) != Ok(crc32c::crc32c(content.as_bytes())) {
        return Err(corrupt("checksum mismatch"));
    }
    let mut lines = content
        .lines()
        .map(|line| line.split_once(' ').unwrap_or((line, "")));
    let (_, format) = lines.next().ok_or_else(|| corrupt("it is empty"))?;
    let format: u32 = format
        .parse()
        .map_err(|_| corrupt("its format version is not a number"))?;
    StoreError::check_format(path, format, FORMAT)?;
    let (mut directory, mut cluster, mut node) = (None, None, None);
    for (key, value) in lines {
        match key {
            "directory" => directory = DirectoryId::parse(value),
            "cluster" => cluster = Some(value.to_owned()),
            "node" => node = value.parse().ok(),
            _ => return Err(corrupt("it has an unknown line")),
        }
    }
    let membership = match (cluster, node) {
        (Some(cluster), Some(node)) => Some(DirectoryMembership { cluster, node }),
        (None, None) => None,
        _ => {
            return Err(corrupt(
                "it names a cluster without a node, or a node without a cluster",
            ));
        }
    };
    Ok(DirectoryIdentity {
        directory: directory.ok_or_else(|| corrupt("it has no directory ID"))?,
        membership,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::file_system::Disk;

    fn membership(node: u64) -> DirectoryMembership {
        DirectoryMembership {
            cluster: "c".into(),
            node,
        }
    }

    #[test]
    fn directory_keeps_its_identity_and_joins_once() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap();
        let id = first.id();
        first.join(membership(3)).unwrap();
        assert!(matches!(
            first.join(membership(4)),
            Err(StoreError::Foreign { .. })
        ));
        drop(first);
        let reopened = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap();
        assert_eq!(
            reopened.identity(),
            DirectoryIdentity {
                directory: id,
                membership: Some(membership(3))
            }
        );
    }

    #[test]
    fn directory_is_cleared_after_leaving_the_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap();
        let id = first.id();
        first.join(membership(3)).unwrap();
        fs::create_dir_all(dir.path().join("log/segments")).unwrap();
        first.leave().unwrap();
        drop(first);
        for _ in 0..2 {
            let reopened = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap();
            assert_eq!(reopened.identity().membership, None);
            assert_ne!(reopened.id(), id);
            assert!(!dir.path().join("log").exists());
            reopened.join(membership(4)).unwrap();
            reopened.leave().unwrap();
            // Simulate a crash partway through the clearing.
            fs::remove_file(dir.path().join(IDENTITY_FILE)).unwrap();
            fs::create_dir(dir.path().join("tables")).unwrap();
        }
    }

    #[test]
    fn directory_cannot_be_opened_twice() {
        let dir = tempfile::tempdir().unwrap();
        let _first = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap();
        let second = DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap_err();
        assert!(matches!(second, StoreError::InUse { .. }), "{second}");
    }

    #[test]
    fn corrupt_or_missing_identity_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDirectory::open(dir.path(), Arc::new(Disk)).unwrap());
        let file = dir.path().join(IDENTITY_FILE);
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replacen("directory ", "directory 0", 2)).unwrap();
        assert!(matches!(
            DataDirectory::open(dir.path(), Arc::new(Disk)),
            Err(StoreError::Corrupt { .. })
        ));
        fs::remove_file(&file).unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        assert!(matches!(
            DataDirectory::open(dir.path(), Arc::new(Disk)),
            Err(StoreError::Corrupt { .. })
        ));
    }

    #[test]
    fn identity_format_1_matches_golden_text() {
        let identity = DirectoryIdentity {
            directory: DirectoryId::from_bytes(*b"0123456789abcdef"),
            membership: Some(membership(7)),
        };
        let text = render(&identity);
        assert_eq!(text, include_str!("golden/identity-1.txt"));
        assert_eq!(parse(Path::new("x"), &text).unwrap(), identity);
    }
}
