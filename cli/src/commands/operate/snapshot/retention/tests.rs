//! Tests of retention, on files in the controller's format.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;
use std::time::SystemTime;

use controller_model::{BackupRecords, IssuanceRecord, State};
use jiff::Timestamp;
use proptest::prelude::*;
use tempfile::TempDir;
use xds_api::snapshot_file::{SnapshotDecoder, SnapshotEncoder};

use super::super::series;
use super::Retention;

const PREFIX: &str = "maille-1-kek-a-";

/// A directory of backups, each named by its day.
struct Directory(TempDir);

impl Directory {
    /// Creates complete backups with these records, from day 0 on.
    fn with(backups: &[Range<u64>]) -> Self {
        let directory = Self(tempfile::tempdir().unwrap());
        for (day, records) in (0..).zip(backups) {
            directory.write(day, records.clone(), "history");
        }
        directory
    }

    fn name(day: i64) -> String {
        series::file_name(PREFIX, Timestamp::from_second(day * 86_400).unwrap())
    }

    fn path(&self, day: i64) -> PathBuf {
        self.0.path().join(Self::name(day))
    }

    fn write(&self, day: i64, records: Range<u64>, history: &str) {
        let records = records.map(|number| IssuanceRecord {
            number,
            hash: format!("{history} {number}").into(),
            ..IssuanceRecord::default()
        });
        let file = File::create(self.path(day)).unwrap();
        let mut encoder = SnapshotEncoder::new(file, b"header").unwrap();
        for chunk in State::default().encode_backup(records) {
            encoder.write(&chunk).unwrap();
        }
        encoder.finish().unwrap();
    }

    fn retention(&self, today: i64, lacks_records: bool) -> Retention<'_> {
        Retention {
            directory: self.0.path(),
            backups: series::read(self.0.path(), PREFIX, &Self::name(today)).unwrap(),
            lacks_records,
        }
    }

    /// Returns the records of a day's backup, if it exists, and checks that it can be restored.
    fn records(&self, day: i64) -> Option<Vec<u64>> {
        let bytes = fs::read(self.path(day)).ok()?;
        let open = || SnapshotDecoder::new(&bytes[..]).unwrap();
        assert_eq!(open().header(), b"header");
        assert_eq!(State::decode(open()).unwrap(), State::default());
        let mut numbers = Vec::new();
        BackupRecords::scan(open(), |record| numbers.push(record.number)).unwrap();
        Some(numbers)
    }

    #[track_caller]
    fn check(&self, expected: &[Option<Range<u64>>]) {
        for (day, records) in (0..).zip(expected) {
            assert_eq!(
                self.records(day),
                records.clone().map(Vec::from_iter),
                "day {day}"
            );
        }
    }

    fn size(&self, day: i64) -> u64 {
        fs::metadata(self.path(day)).unwrap().len()
    }
}

#[test]
fn older_backups_keep_only_the_records_that_the_later_ones_lack() {
    let directory = Directory::with(&[1..50, 1..60, 11..70, 21..80]);
    let oldest = File::open(directory.path(1)).unwrap();
    oldest.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    directory.retention(3, false).prune(3).unwrap();
    directory.check(&[None, Some(1..11), Some(11..21), Some(21..80)]);
    let trimmed = fs::metadata(directory.path(1)).unwrap();
    assert_eq!(trimmed.modified().unwrap(), SystemTime::UNIX_EPOCH);
}

#[test]
fn a_backup_that_lacks_records_does_not_displace_their_only_copy() {
    let directory = Directory::with(&[1..40, 1..50, 50..60, 50..70]);
    directory.retention(3, true).prune(1).unwrap();
    directory.check(&[None, Some(1..50), None, Some(50..70)]);
    // They are past their retention.
    directory.retention(3, false).prune(1).unwrap();
    directory.check(&[None, None, None, Some(50..70)]);
}

#[test]
fn other_records_with_the_same_numbers_are_no_copy() {
    let directory = Directory::with(&[1..40, 1..50]);
    directory.write(1, 1..50, "after a rollback");
    directory.retention(1, false).prune(2).unwrap();
    directory.check(&[Some(1..40), Some(1..50)]);
}

#[test]
fn a_corrupt_backup_is_no_copy_and_not_the_newest() {
    let directory = Directory::with(&[1..30, 1..40, 1..50]);
    let mut bytes = fs::read(directory.path(2)).unwrap();
    // Only the digest differs, which follows all records.
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(directory.path(2), bytes).unwrap();
    let needed = directory.size(0) + 1;
    assert!(!directory.retention(2, false).make_room(needed).unwrap());
    directory.check(&[Some(0..0), Some(1..40)]);
}

#[test]
fn concurrent_runs_leave_the_last_name_complete() {
    let directory = Directory::with(&[1..50, 1..50]);
    let runs = [0, 1].map(|today| directory.retention(today, false));
    for run in runs {
        run.prune(1).unwrap();
    }
    directory.check(&[None, Some(1..50)]);
}

#[test]
fn room_comes_from_trimming_then_from_the_oldest_and_never_from_the_newest() {
    let directory = Directory::with(&[1..50, 11..60, 21..70]);
    let make_room = |needed, lacks_records| {
        let mut retention = directory.retention(3, lacks_records);
        retention.make_room(needed).unwrap()
    };
    assert!(make_room(1, false));
    let trimmed = [Some(1..11), Some(11..21), Some(21..70)];
    directory.check(&trimmed);

    assert!(!make_room(directory.size(0) + directory.size(1) + 1, false));
    assert!(!make_room(1, true));
    directory.check(&trimmed);

    assert!(make_room(directory.size(0), false));
    directory.check(&[None, Some(11..21), Some(21..70)]);
    assert!(make_room(0, false));
    assert!(!make_room(0, false));
    directory.check(&[None, None, Some(21..70)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn no_record_is_lost_while_the_controller_lacks_some(
        days in prop::collection::vec((0..30u64, 0..10u64, 0..2_000u64), 1..6),
        keep in 1..4usize,
    ) {
        let directory = Directory::with(&[]);
        let mut saved = BTreeSet::new();
        let mut end = 1;
        for (today, (retained, issued, needed)) in (0..).zip(days) {
            end += issued;
            let records = end - retained.min(end - 1)..end;
            directory.retention(today, true).make_room(needed).unwrap();
            directory.write(today, records.clone(), "history");
            directory.retention(today, true).prune(keep).unwrap();

            saved.extend(records.clone());
            let found = (0..=today).filter_map(|day| directory.records(day));
            prop_assert_eq!(&BTreeSet::from_iter(found.flatten()), &saved);
            prop_assert_eq!(directory.records(today), Some(Vec::from_iter(records)));
        }
    }
}
