//! Tests for reopening, corruption, truncation and failed syncs.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use super::*;
use crate::file_system::Disk;
use crate::testing::{FullDiskFs, PanickingFs};

fn open(path: &Path) -> Result<Tables, StoreError> {
    Tables::open(path, Arc::new(Disk), OnFailure(Arc::new(|_| ())))
}

fn row(number: u64) -> Row {
    Row {
        table: Table::Issuance,
        key: Bytes::copy_from_slice(&number.to_be_bytes()),
        value: Some(format!("record {number} {}", "x".repeat(200)).into()),
    }
}

fn write(tables: &Tables, rows: Vec<Row>) -> Result<(), StoreError> {
    let (tx, rx) = mpsc::channel();
    tables.write(rows, Box::new(move |result| tx.send(result).unwrap()));
    rx.recv_timeout(Duration::from_secs(20))
        .expect("the write did not complete within 20 s")
}

#[test]
fn rows_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    let tables = open(&path).unwrap();
    for number in 0..100 {
        write(&tables, vec![row(number)]).unwrap();
    }
    tables.write_deferred(vec![Row {
        value: None,
        ..row(7)
    }]);
    drop(tables);
    let tables = open(&path).unwrap();
    let rows = tables
        .scan(Table::Issuance, &5u64.to_be_bytes(), 3)
        .unwrap();
    let expected: Vec<_> = [5, 6, 8]
        .map(|n| (row(n).key, row(n).value.unwrap()))
        .into();
    assert_eq!(rows, expected);
    assert_eq!(
        tables.get(Table::Issuance, &7u64.to_be_bytes()).unwrap(),
        None
    );
    assert_eq!(
        tables.get(Table::Tokens, &8u64.to_be_bytes()).unwrap(),
        None
    );
}

#[test]
fn latest_hint_is_stored_while_idle_and_on_close() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    let tables = open(&path).unwrap();
    let hint = |tables: &Tables| tables.get(Table::Hints, b"key").unwrap();
    for value in ["first", "second"] {
        tables.set_hint("key".into(), Some(value.into()));
    }
    let started = Instant::now();
    while hint(&tables) != Some("second".into()) {
        let elapsed = started.elapsed();
        assert!(elapsed < Duration::from_secs(20), "{:?}", hint(&tables));
        std::thread::sleep(Duration::from_millis(20));
    }
    tables.set_hint("key".into(), Some("third".into()));
    drop(tables);
    assert_eq!(hint(&open(&path).unwrap()), Some("third".into()));
}

#[test]
fn oversized_value_is_rejected_without_affecting_others() {
    let dir = tempfile::tempdir().unwrap();
    let tables = open(&dir.path().join("tables")).unwrap();
    let large = Row {
        value: Some(vec![0; MAX_VALUE_BYTES + 1].into()),
        ..row(1)
    };
    assert!(matches!(
        write(&tables, vec![large]),
        Err(StoreError::Rejected(_))
    ));
    write(&tables, vec![row(2)]).unwrap();
}

#[test]
fn rows_wait_for_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(FullDiskFs::default());
    let open = || {
        let path = dir.path().join("tables");
        Tables::open(&path, disk.clone(), OnFailure(Arc::new(|_| ()))).unwrap()
    };
    let tables = open();
    let (tx, rx) = mpsc::channel();
    let done = move |result: Result<(), StoreError>| tx.send(result).unwrap();
    tables.write(vec![row(1)], Box::new(done));
    drop(tables);
    let closed = rx.recv().unwrap().unwrap_err();
    assert!(matches!(closed, StoreError::Closed(_)), "{closed}");

    let tables = open();
    tables.write_deferred(vec![row(2)]);
    disk.free_up_space();
    write(&tables, vec![row(3)]).unwrap();
    let rows = tables.scan(Table::Issuance, &[], 3).unwrap();
    let keys: Vec<_> = rows.into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [row(2).key, row(3).key]);
}

#[test]
fn writer_panic_is_reported_as_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let (tx, rx) = mpsc::channel();
    let on_failure = OnFailure(Arc::new(move |error| tx.send(error.full_text()).unwrap()));
    let path = dir.path().join("tables");
    let tables = Tables::open(&path, Arc::new(PanickingFs), on_failure).unwrap();
    tables.write_deferred(vec![row(1)]);
    let failure = rx.recv_timeout(Duration::from_secs(20)).unwrap();
    assert!(failure.contains("panicked"), "{failure}");
}

/// Sends a notification after each sync.
#[derive(Debug)]
struct NotifyingFs(mpsc::Sender<()>);

impl FileSystem for NotifyingFs {
    fn sync_data(&self, file: &File) -> std::io::Result<()> {
        Disk.sync_data(file)?;
        // The test may have dropped the receiver.
        self.0.send(()).ok();
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> std::io::Result<()> {
        Disk.sync_directory(path)
    }
}

#[test]
fn deferred_rows_become_durable_under_steady_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (tx, rx) = mpsc::channel();
    let path = dir.path().join("tables");
    let disk = Arc::new(NotifyingFs(tx));
    let tables = Tables::open(&path, disk, OnFailure(Arc::new(|_| ()))).unwrap();
    // Discard the syncs from opening.
    while rx.try_recv().is_ok() {}
    let started = Instant::now();
    tables.write_deferred(vec![row(1)]);
    while rx.recv_timeout(Duration::from_millis(10)).is_err() {
        assert!(
            started.elapsed() < Duration::from_secs(20),
            "no sync happened"
        );
        tables.write_deferred(vec![row(1)]);
    }
}

#[test]
fn unfinished_sled_snapshot_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    drop(open(&path).unwrap());
    let unfinished = path.join("snap.0000000000000A00.generating");
    std::fs::write(&unfinished, "half").unwrap();
    drop(open(&path).unwrap());
    assert!(!unfinished.exists());
}

#[test]
fn interrupted_first_start_is_completed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    std::fs::create_dir(&path).unwrap();
    drop(open(&path).unwrap());
}

#[test]
fn locked_database_is_retried_and_then_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    drop(open(&path).unwrap());
    let holder = File::open(path.join(DATABASE_FILE)).unwrap();
    holder.lock().unwrap();
    let error = open(&path).unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
    drop(holder);
    drop(open(&path).unwrap());
}

/// Corrupts tables of 2,000 rows with `corrupt`, and expects opening to fail.
#[track_caller]
fn check_corruption(corrupt: impl FnOnce(&Path)) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tables");
    let tables = open(&path).unwrap();
    for batch in 0..20 {
        write(&tables, (batch * 100..batch * 100 + 100).map(row).collect()).unwrap();
    }
    drop(tables);
    corrupt(&path);
    let error = open(&path).unwrap_err();
    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
}

#[test]
fn corruption_is_rejected() {
    check_corruption(|path| {
        let file = std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(path.join("db"))
            .unwrap();
        let bytes = std::fs::read(path.join("db")).unwrap();
        let needle = b"record 1000 ";
        let mut offset = 0;
        while let Some(found) = bytes[offset..]
            .windows(needle.len())
            .position(|w| w == needle)
        {
            offset += found + 1;
            file.write_all_at(b"R", offset as u64 - 1).unwrap();
        }
    });
    // A lost tail, which sled would open without an error.
    check_corruption(|path| {
        let db = std::fs::OpenOptions::new()
            .write(true)
            .open(path.join("db"))
            .unwrap();
        let length = db.metadata().unwrap().len();
        db.set_len(length / 2).unwrap();
        for entry in std::fs::read_dir(path).unwrap().flatten() {
            if entry.file_name().to_str().unwrap().starts_with("snap.") {
                std::fs::remove_file(entry.path()).unwrap();
            }
        }
    });
}
