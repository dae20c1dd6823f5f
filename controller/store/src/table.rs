//! Key-value tables in sled, for data that is looked up rather than replayed.
//!
//! This works around three sled behaviours. Its `flush` is not durable, so an fsync follows. It
//! silently accepts a truncated file, so a high-water mark is kept. It panics on some errors, so
//! opening catches panics.

mod row;
mod usage;
mod writer;

pub use usage::TableUsage;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;

use super::StoreError;
use super::file_system::{self, FileSystem};
use super::high_water_mark::MarkFile;
use super::log::{Completion, OnFailure};
use usage::UsageCounts;
use writer::{PendingRows, TableJob, TableWriter};

/// sled's page cache. The default is 1 GiB, but the tables are rarely read. The issuance log fills
/// any cache, which then takes several times its nominal size.
const CACHE_BYTES: u64 = 1 << 20;
/// sled evicts pages only after 64 accesses to one of its cache's 256 shards. A page has at least
/// eight rows, so with this many lookups of each, every page causes an eviction.
const EVICTING_LOOKUPS: u32 = 8;
/// Retries for the database lock. Threads of a database that this process just closed may hold it
/// briefly.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);
/// sled's data file, which it also locks.
const DATABASE_FILE: &str = "db";
/// The maximum value size, well below the size at which sled uses a separate blob file.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// Capacity of the writer's queue, in batches. Further callers block.
const QUEUE_CAPACITY: usize = 1024;
/// The key of the last durable batch number.
const COMMITS_KEY: &[u8] = b"commits";

/// The fixed set of tables. Their names are part of the on-disk format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// The store's internal rows.
    Meta,
    /// Hints that speed up a restart. Never needed for correctness.
    Hints,
    /// Issuance records by number.
    Issuance,
    /// Join tokens by ID.
    Tokens,
}

impl Table {
    /// Every table.
    pub const ALL: [Self; 4] = [Self::Meta, Self::Hints, Self::Issuance, Self::Tokens];

    fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Hints => "hints",
            Self::Issuance => "issuance",
            Self::Tokens => "tokens",
        }
    }
}

/// An insert or delete of one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub table: Table,
    pub key: Bytes,
    /// The value; `None` removes the row.
    pub value: Option<Bytes>,
}

/// The open tables.
#[derive(Debug)]
pub struct Tables {
    path: PathBuf,
    trees: Vec<sled::Tree>,
    usage: UsageCounts,
    hints: Arc<Mutex<PendingRows>>,
    jobs: Option<SyncSender<TableJob>>,
    thread: Option<JoinHandle<()>>,
}

impl Tables {
    /// Opens or creates the tables in `path`, and verifies every row.
    pub fn open(
        path: &Path,
        fs: Arc<dyn FileSystem>,
        on_failure: OnFailure,
    ) -> Result<Self, StoreError> {
        // Check the file, not the directory: a first start may have crashed after creating it.
        let is_new = !path.join(DATABASE_FILE).exists();
        file_system::create_directory(fs.as_ref(), path)?;
        if is_new {
            MarkFile::create(path, fs.as_ref())?;
        }
        remove_unfinished(path)?;
        let mark = MarkFile::open(path)?;
        wait_for_lock(path)?;
        let (db, trees) = open_sled(path)?;
        let file = file_system::open_file(&path.join(DATABASE_FILE))?;
        let usage = UsageCounts::default();
        let commits = verify(path, &trees, &mark, &usage)?;
        if is_new {
            make_durable(&db, &file, path, fs.as_ref())?;
        }
        let (jobs, queue) = mpsc::sync_channel(QUEUE_CAPACITY);
        let hints = Arc::<Mutex<PendingRows>>::default();
        let writer = TableWriter {
            path: path.to_path_buf(),
            db,
            file,
            trees: trees.clone(),
            usage: usage.clone(),
            fs,
            on_failure: on_failure.clone(),
            queue,
            mark,
            commits,
            pending: BTreeMap::new(),
            hints: hints.clone(),
            completions: Vec::new(),
            is_full: false,
            failed: None,
        };
        let thread = std::thread::Builder::new()
            .name("table-writer".into())
            .spawn(move || on_failure.run_reporting_panic(|| writer.run()))
            .map_err(|e| StoreError::io("start the writer thread of", path, e))?;
        Ok(Self {
            path: path.to_path_buf(),
            trees,
            usage,
            hints,
            jobs: Some(jobs),
            thread: Some(thread),
        })
    }

    /// Returns a row's value.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self
            .tree(table)
            .get(key)
            .map_err(|e| self.sled_error("read a row of", e))?;
        found
            .map(|value| row::decode(&self.path, table, key, &value))
            .transpose()
    }

    /// Returns up to `limit` rows in key order, starting at `from`.
    pub fn scan(
        &self,
        table: Table,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut rows = Vec::new();
        for found in self.tree(table).range(from..).take(limit) {
            let (key, value) = found.map_err(|e| self.sled_error("read a row of", e))?;
            let value = row::decode(&self.path, table, &key, &value)?;
            rows.push((Bytes::copy_from_slice(&key), value));
        }
        Ok(rows)
    }

    /// Makes sled evict older pages from its cache, by looking up consecutive rows repeatedly.
    ///
    /// Opening and scanning access each page only once, and so leave up to 50 MB in memory. This
    /// takes several times as long as scanning the rows, so call it only in the background.
    pub fn evict(
        &self,
        table: Table,
        keys: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), StoreError> {
        for key in keys {
            for _ in 0..EVICTING_LOOKUPS {
                let found = self.tree(table).contains_key(&key);
                found.map_err(|e| self.sled_error("read a row of", e))?;
            }
        }
        Ok(())
    }

    /// Writes rows and calls `done` once they are durable, which a full disk delays. Blocks only if
    /// the queue is full.
    pub fn write(&self, rows: Vec<Row>, done: Completion) {
        self.send(TableJob {
            rows,
            done: Some(done),
        });
    }

    /// Writes rows without waiting for durability. They are synced within seconds.
    pub fn write_deferred(&self, rows: Vec<Row>) {
        self.send(TableJob { rows, done: None });
    }

    /// Replaces a small row of [`Table::Hints`] without waking the writer, which stores and syncs
    /// the latest value within seconds. Until then, reads return an earlier value.
    pub fn set_hint(&self, key: Bytes, value: Option<Bytes>) {
        let mut hints = self.hints.lock();
        hints.insert((Table::Hints, key), value);
    }

    /// Returns the directory of the tables.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the size of a table, without the rows that wait to be written.
    pub fn usage(&self, table: Table) -> TableUsage {
        self.usage.get(table)
    }

    /// Returns the disk usage in bytes.
    pub fn disk_bytes(&self) -> u64 {
        fs::metadata(self.path.join(DATABASE_FILE)).map_or(0, |m| m.len())
    }

    fn tree(&self, table: Table) -> &sled::Tree {
        &self.trees[table as usize]
    }

    fn send(&self, job: TableJob) {
        let Some(jobs) = &self.jobs else { return };
        if let Err(unsent) = jobs.send(job) {
            unsent.0.finish(Err(StoreError::Closed(
                "the writer thread has stopped".into(),
            )));
        }
    }

    fn sled_error(&self, action: &'static str, error: sled::Error) -> StoreError {
        sled_error(&self.path, action, error)
    }
}

impl Drop for Tables {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the database writer thread panicked");
        }
    }
}

fn sled_error(path: &Path, action: &'static str, error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(source) => StoreError::io(action, path, source),
        other => StoreError::corrupt(path, other.to_string()),
    }
}

/// Deletes sled's half-written snapshots, which are useless and make every later open fail.
fn remove_unfinished(path: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(path).map_err(|e| StoreError::io("list", path, e))? {
        let entry = entry.map_err(|e| StoreError::io("list", path, e))?;
        let name = entry.file_name();
        let is_unfinished = name
            .to_str()
            .is_some_and(|n| n.starts_with("snap.") && n.ends_with(".generating"));
        if is_unfinished {
            fs::remove_file(entry.path())
                .map_err(|e| StoreError::io("remove", &entry.path(), e))?;
        }
    }
    Ok(())
}

/// Waits until sled's file lock is free. sled tries only once, and its error does not identify a
/// lock conflict.
fn wait_for_lock(path: &Path) -> Result<(), StoreError> {
    let database = path.join(DATABASE_FILE);
    // Open for writing too, because an exclusive lock on NFS requires it.
    let file = match File::options().read(true).write(true).open(&database) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(StoreError::io("open", &database, e)),
    };
    let lock_error = |e| StoreError::io("lock", &database, e);
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
            // Unlock explicitly: a child process being spawned may briefly share the descriptor.
            Ok(()) => return file.unlock().map_err(lock_error),
            Err(TryLockError::Error(e)) => return Err(lock_error(e)),
        }
    }
    Err(StoreError::InUse {
        path: path.to_path_buf(),
    })
}

fn open_sled(path: &Path) -> Result<(sled::Db, Vec<sled::Tree>), StoreError> {
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None);
    let opened = catch_unwind(AssertUnwindSafe(|| -> sled::Result<_> {
        let db = config.open()?;
        let trees = Table::ALL
            .iter()
            .map(|table| db.open_tree(table.name()))
            .collect::<sled::Result<Vec<_>>>()?;
        Ok((db, trees))
    }));
    match opened {
        Ok(opened) => opened.map_err(|e| sled_error(path, "open", e)),
        Err(_) => Err(StoreError::corrupt(path, "the database cannot be read")),
    }
}

/// Verifies and counts every row. Returns the number of the last durable batch.
fn verify(
    path: &Path,
    trees: &[sled::Tree],
    mark: &MarkFile,
    usage: &UsageCounts,
) -> Result<u64, StoreError> {
    let checked = catch_unwind(AssertUnwindSafe(|| {
        for table in Table::ALL {
            for found in trees[table as usize].iter() {
                let (key, value) = found.map_err(|e| sled_error(path, "read a row of", e))?;
                row::decode(path, table, &key, &value)?;
                usage.add(table, key.len() + value.len());
            }
        }
        trees[Table::Meta as usize]
            .get(COMMITS_KEY)
            .map_err(|e| sled_error(path, "read a row of", e))
    }));
    let counter =
        checked.map_err(|_| StoreError::corrupt(path, "the database cannot be read"))??;
    let commits = match counter {
        Some(value) => {
            row::decode_count(path, &row::decode(path, Table::Meta, COMMITS_KEY, &value)?)?
        }
        None => 0,
    };
    let high_water = mark.value().sequence;
    if commits < high_water {
        let reason = format!(
            "it is truncated: it ends at batch {commits}, but batch {high_water} was durable"
        );
        return Err(StoreError::corrupt(path, reason));
    }
    Ok(commits)
}

fn make_durable(
    db: &sled::Db,
    file: &File,
    path: &Path,
    fs: &dyn FileSystem,
) -> Result<(), StoreError> {
    db.flush().map_err(|e| sled_error(path, "flush", e))?;
    file_system::sync_file(fs, file, path)?;
    file_system::sync_directory(fs, path)
}

#[cfg(test)]
mod tests;
