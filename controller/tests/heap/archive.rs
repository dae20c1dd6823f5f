//! The issuance archive, while old records are pruned as fast as new ones arrive.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use prost::Message;
use tikv_jemalloc_ctl::{epoch, stats};

use crate::HeapMeter;
use controller_store::file_system::Disk;
use controller_store::log::OnFailure;
use controller_store::table::{Row, Table, Tables};

const RETAINED: u64 = 50_000;
const BATCH_ROWS: u64 = 1_000;
/// The figures of the sizing table.
const SPARE_DISK_BYTES: u64 = 8 << 20;
const CACHE_BYTES: u64 = 16 << 20;
const RECORD_HEAP_BYTES: u64 = 20;

fn open(path: &Path) -> Tables {
    Tables::open(path, Arc::new(Disk), OnFailure(Arc::new(|_| ()))).unwrap()
}

fn row(number: u64, value: Option<Bytes>) -> Row {
    Row {
        table: Table::Issuance,
        key: Bytes::copy_from_slice(&number.to_be_bytes()),
        value,
    }
}

/// Writes some records, and prunes those that are [`RETAINED`] numbers older.
fn advance(tables: &Tables, numbers: Range<u64>) {
    let mut rows = Vec::new();
    for number in numbers {
        let mut record = crate::state::record(number);
        record.previous = record.key_sha256.clone();
        record.hash = record.key_sha256.clone();
        record.root_sha256 = record.key_sha256.clone();
        rows.push(row(number, Some(record.encode_to_vec().into())));
        rows.extend(number.checked_sub(RETAINED).map(|old| row(old, None)));
    }
    let (sender, receiver) = mpsc::channel();
    tables.write(rows, Box::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap().unwrap();
}

fn directory_bytes(path: &Path) -> u64 {
    let files = std::fs::read_dir(path).unwrap();
    files
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum()
}

fn process_bytes() -> u64 {
    epoch::advance().unwrap();
    stats::allocated::read().unwrap() as u64
}

#[test]
fn the_archive_takes_what_is_counted() {
    let _exclusive = HeapMeter::start();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tables");
    let tables = open(&path);
    let max_heap = process_bytes() + CACHE_BYTES + RETAINED * RECORD_HEAP_BYTES;
    for batch in 0..2 * RETAINED / BATCH_ROWS {
        advance(&tables, batch * BATCH_ROWS..(batch + 1) * BATCH_ROWS);
        let counted = tables.usage(Table::Issuance).disk_bytes();
        let used = directory_bytes(&path);
        assert!(used < counted + SPARE_DISK_BYTES, "{used} > {counted}");
    }
    let heap = process_bytes();
    assert!(heap < max_heap, "{heap} > {max_heap}");

    let usage = tables.usage(Table::Issuance);
    assert_eq!(usage.rows, RETAINED);
    drop(tables);
    assert_eq!(open(&path).usage(Table::Issuance), usage);
}
