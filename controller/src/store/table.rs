//! Tables in sled: what is looked up, not replayed.
//!
//! sled's own `flush` does not reach the disk for good, so it is followed by a sync of its file; it loses a cut tail in silence, so a
//! high-water mark stands beside it; it panics where others return an error, so it is opened behind a catch.

mod row;
mod writer;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::StoreError;
use super::file_system::{self, FileSystem};
use super::high_water_mark::MarkFile;
use super::log::{Completion, OnFailure};
use writer::{TableJob, TableWriter};

/// sled's page cache. Its default is a gigabyte; the tables are small and read seldom.
const CACHE_BYTES: u64 = 16 << 20;
/// How often, and how long apart, the database's lock is tried: threads of one that this process has just closed may keep it for a moment.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The file that sled keeps everything in, and locks.
const DATABASE_FILE: &str = "db";
/// The largest value: far under what sled would move to a blob file of its own.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// Batches that may wait for the writer; a caller that brings more waits.
const QUEUE_CAPACITY: usize = 1024;
/// Where the number of the last durable batch stands.
const COMMITS_KEY: &[u8] = b"commits";

/// The tables. A closed list: a name is part of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// The store's own rows.
    Meta,
    /// What saves work at a restart and is never relied upon.
    Hints,
    /// Issuance records by number.
    Issuance,
    /// Join tokens by id.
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

/// One change of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// Where.
    pub table: Table,
    /// Under which key.
    pub key: Bytes,
    /// The value; `None` removes the row.
    pub value: Option<Bytes>,
}

/// The open tables.
#[derive(Debug)]
pub struct Tables {
    path: PathBuf,
    trees: Vec<sled::Tree>,
    jobs: Option<SyncSender<TableJob>>,
    thread: Option<JoinHandle<()>>,
}

impl Tables {
    /// Opens the tables in `path`, making them where there are none, and checks every row.
    pub fn open(
        path: &Path,
        fs: Arc<dyn FileSystem>,
        on_failure: OnFailure,
    ) -> Result<Self, StoreError> {
        // The directory alone says nothing: a first start may have been cut off behind it.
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
        let commits = verify(path, &trees, &mark)?;
        if is_new {
            make_durable(&db, &file, path, fs.as_ref())?;
        }
        let (jobs, queue) = mpsc::sync_channel(QUEUE_CAPACITY);
        let writer = TableWriter {
            path: path.to_path_buf(),
            db,
            file,
            trees: trees.clone(),
            fs,
            on_failure: on_failure.clone(),
            queue,
            mark,
            commits,
            pending: BTreeMap::new(),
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
            jobs: Some(jobs),
            thread: Some(thread),
        })
    }

    /// A row's value.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self
            .tree(table)
            .get(key)
            .map_err(|e| self.sled_error("read a row of", e))?;
        found
            .map(|value| row::decode(&self.path, table, key, &value))
            .transpose()
    }

    /// Up to `limit` rows from `key` on, in the order of the keys.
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

    /// Writes rows; `done` is called when they are durable, which a full disk delays. Waits only where many batches wait already.
    pub fn write(&self, rows: Vec<Row>, done: Completion) {
        self.send(TableJob {
            rows,
            done: Some(done),
        });
    }

    /// Writes rows that need not be durable at once: they are within seconds.
    pub fn write_deferred(&self, rows: Vec<Row>) {
        self.send(TableJob { rows, done: None });
    }

    /// Returns the directory of the tables.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes on the disk.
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

/// A snapshot of sled's own that was cut while it was written makes every later open fail; it is worth nothing.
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

/// Returns once sled can have the lock of its file. It tries once, and its error does not say whether that was it.
fn wait_for_lock(path: &Path) -> Result<(), StoreError> {
    let database = path.join(DATABASE_FILE);
    // For writing, too: over NFS an exclusive lock takes that.
    let file = match File::options().read(true).write(true).open(&database) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(StoreError::io("open", &database, e)),
    };
    let lock = |operation| rustix::fs::flock(&file, operation);
    let lock_error = |e: Errno| StoreError::io("lock", &database, e.into());
    for _ in 0..LOCK_ATTEMPTS {
        match lock(FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_RETRY_DELAY),
            // Not by closing the file: a child that is being started has it, too, for a moment.
            Ok(()) => return lock(FlockOperation::Unlock).map_err(lock_error),
            Err(e) => return Err(lock_error(e)),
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

/// Reads every row once; answers the number of the last durable batch.
fn verify(path: &Path, trees: &[sled::Tree], mark: &MarkFile) -> Result<u64, StoreError> {
    let checked = catch_unwind(AssertUnwindSafe(|| {
        for table in Table::ALL {
            for found in trees[table as usize].iter() {
                let (key, value) = found.map_err(|e| sled_error(path, "read a row of", e))?;
                row::decode(path, table, &key, &value)?;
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
        return Err(StoreError::corrupt(
            path,
            format!(
                "it is truncated: it ends at batch {commits}, but batch {high_water} was durable"
            ),
        ));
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
    fs.sync_data(file)
        .map_err(|e| StoreError::io("sync", path, e))?;
    fs.sync_directory(path)
        .map_err(|e| StoreError::io("sync the directory", path, e))
}

#[cfg(test)]
mod tests;
