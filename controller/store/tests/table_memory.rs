//! A table that has been read need not stay in memory. The test has its own process, because it
//! measures the resident memory.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use maille_controller_store::file_system::Disk;
use maille_controller_store::log::OnFailure;
use maille_controller_store::table::{Row, Table, Tables};

const BATCHES: u64 = 64;
const BATCH_ROWS: u64 = 1_024;
/// The size of an issuance record.
const VALUE: [u8; 330] = [7; 330];
/// A third of what the table takes in memory.
const MAX_GROWTH_KIB: u64 = 8 << 10;

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let (_, rest) = status.split_once("RssAnon:").unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

fn write_batch(tables: &Tables, batch: u64) {
    let numbers = batch * BATCH_ROWS..(batch + 1) * BATCH_ROWS;
    let rows = numbers.map(|number| Row {
        table: Table::Issuance,
        key: Bytes::copy_from_slice(&number.to_be_bytes()),
        value: Some(Bytes::from_static(&VALUE)),
    });
    let (sender, receiver) = mpsc::channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    tables.write(rows.collect(), done);
    receiver.recv().unwrap().unwrap();
}

#[test]
fn eviction_frees_the_pages_of_a_scan() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tables");
    let tables = Tables::open(&path, Arc::new(Disk), OnFailure(Arc::new(|_| ()))).unwrap();
    for batch in 0..BATCHES {
        write_batch(&tables, batch);
    }

    let before = resident_kib();
    for batch in 0..BATCHES {
        let from = (batch * BATCH_ROWS).to_be_bytes();
        let rows = tables.scan(Table::Issuance, &from, BATCH_ROWS as usize);
        let rows = rows.unwrap();
        assert_eq!(rows.len() as u64, BATCH_ROWS);
        let keys = rows.iter().map(|(key, _)| key);
        tables.evict(Table::Issuance, keys).unwrap();
    }
    let growth = resident_kib().saturating_sub(before);
    assert!(growth < MAX_GROWTH_KIB, "the scan kept {growth} KiB");
}
