//! Tests for reopening, corruption, torn writes, truncation, purging and failed syncs.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;

use super::*;
use crate::file_system::Disk;
use crate::testing::PanickingFs;

const SMALL_SEGMENT: u64 = 64 << 10;

fn options(dir: &Path) -> LogOptions {
    LogOptions {
        segment_bytes: SMALL_SEGMENT,
        ..LogOptions::new(
            dir,
            DirectoryId::from_bytes([7; 16]),
            Arc::new(Disk),
            OnFailure(Arc::new(|_| ())),
        )
    }
}

fn open(dir: &Path) -> Result<SegmentLog, StoreError> {
    let options = options(dir);
    SegmentLog::create(&options)?;
    SegmentLog::open(options)
}

fn position(term: u64, index: u64) -> Position {
    Position {
        term,
        leader: 1,
        index,
    }
}

fn entry(term: u64, index: u64) -> Entry {
    Entry {
        position: position(term, index),
        kind: 1,
        payload: format!("{term}/{index} {}", "x".repeat(100)).into(),
    }
}

fn vote(term: u64) -> Vote {
    Vote {
        term,
        node: 1,
        committed: true,
    }
}

/// Starts a write and waits for its completion.
fn wait(call: impl FnOnce(Completion)) -> Result<(), StoreError> {
    let (tx, rx) = mpsc::channel();
    call(Box::new(move |result| tx.send(result).unwrap()));
    rx.recv_timeout(std::time::Duration::from_secs(20))
        .expect("the write did not complete within 20 s")
}

/// Writes entries durably, one at a time, or in batches of 20 if there are many.
fn fill(log: &SegmentLog, term: u64, indices: Range<u64>) {
    wait(|done| log.save_vote(vote(term), done)).unwrap();
    let group = if indices.clone().count() > 50 { 20 } else { 1 };
    for entries in entries(term, indices).chunks(group) {
        wait(|done| log.append(entries.to_vec(), done).unwrap()).unwrap();
    }
}

fn read_all(log: &SegmentLog) -> Vec<Entry> {
    log.read(0..u64::MAX, usize::MAX).unwrap()
}

fn entries(term: u64, indices: Range<u64>) -> Vec<Entry> {
    indices.map(|index| entry(term, index)).collect()
}

fn last_segment(dir: &Path) -> std::path::PathBuf {
    let numbers = segment::list(dir).unwrap();
    segment::file_path(dir, *numbers.last().unwrap())
}

/// Returns the offset just past the last non-zero byte.
fn data_end(path: &Path) -> usize {
    fs::read(path)
        .unwrap()
        .iter()
        .rposition(|b| *b != 0)
        .unwrap()
        + 1
}

fn overwrite(path: &Path, offset: usize, bytes: &[u8]) {
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
}

#[test]
fn acknowledged_writes_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    // About 140 bytes each, so they span several segments.
    fill(&log, 1, 0..1500);
    wait(|done| log.truncate(1200, done)).unwrap();
    fill(&log, 2, 1200..1300);
    wait(|done| log.purge(position(1, 700), done)).unwrap();
    let state = log.state();
    // Segments are deleted after the purge completes, and before the next write does.
    wait(|done| log.save_vote(vote(2), done)).unwrap();
    assert!(
        segment::list(dir.path()).unwrap()[0] > 1,
        "no segment was removed"
    );
    drop(log);

    let log = open(dir.path()).unwrap();
    assert_eq!(log.state(), state);
    assert_eq!(state.purged, Some(position(1, 700)));
    assert_eq!(state.vote, Some(vote(2)));
    let mut expected = entries(1, 701..1200);
    expected.extend(entries(2, 1200..1300));
    assert_eq!(read_all(&log), expected);
    assert_eq!(log.read(0..800, 1).unwrap(), entries(1, 701..702));
    assert_eq!(
        log.read(1299..1305, usize::MAX).unwrap(),
        entries(2, 1299..1300)
    );
}

#[test]
fn truncation_into_deleted_segments_is_replayed() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..800);
    // Rewrite the entries from 500 on in later segments, then delete the first segments.
    wait(|done| log.truncate(500, done)).unwrap();
    fill(&log, 2, 500..1200);
    wait(|done| log.purge(position(2, 1000), done)).unwrap();
    drop(log);
    let log = open(dir.path()).unwrap();
    assert_eq!(read_all(&log), entries(2, 1001..1200));
}

#[test]
fn a_rotated_segment_is_written_back_and_a_truncated_one_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..3);
    let path = segment::file_path(dir.path(), 1);
    fs::rename(&path, path.with_extension("log.1")).unwrap();
    fs::write(&path, "").unwrap();
    fill(&log, 1, 3..6);
    drop(log);
    let log = open(dir.path()).unwrap();
    assert_eq!(read_all(&log), entries(1, 0..6));

    fs::write(&path, "").unwrap();
    fill(&log, 1, 6..9);
    let missing = log.missing.clone();
    drop(log);
    assert_eq!(*missing.lock(), [path]);
}

/// Simulates a crash at each directory sync by opening a copy of the log.
#[derive(Debug)]
struct CrashCheckFs;

impl FileSystem for CrashCheckFs {
    fn sync_data(&self, file: &fs::File) -> std::io::Result<()> {
        file.sync_data()
    }

    fn sync_directory(&self, path: &Path) -> std::io::Result<()> {
        let copy = tempfile::tempdir()?;
        for number in segment::list(path)? {
            let [from, to] = [path, copy.path()].map(|dir| segment::file_path(dir, number));
            fs::copy(from, to)?;
        }
        fs::copy(path.join("mark"), copy.path().join("mark"))?;
        drop(open(copy.path())?);
        Disk.sync_directory(path)
    }
}

/// Purges ten of 1,500 entries and calls `next` before any segment is deleted. Returns the first
/// remaining segment.
#[track_caller]
fn first_remaining_segment(next: fn(&SegmentLog)) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let (failure_tx, failures) = mpsc::channel();
    let log = SegmentLog::open(LogOptions {
        fs: Arc::new(CrashCheckFs),
        on_failure: OnFailure(Arc::new(move |error| {
            failure_tx.send(error.full_text()).unwrap()
        })),
        ..options(dir.path())
    });
    let log = Arc::new(log.unwrap());
    fill(&log, 1, 0..1500);
    let handle = log.clone();
    wait(|done| {
        let callback = move |result| {
            next(&handle);
            // Dropping the last handle joins the writer thread, so it must not happen here after
            // `done`.
            drop(handle);
            done(result);
        };
        log.purge(position(1, 9), Box::new(callback));
    })
    .unwrap();
    drop(log);
    assert_eq!(failures.iter().next(), None);
    segment::list(dir.path()).unwrap()[0]
}

#[test]
fn segment_is_deleted_only_after_its_purge_is_durable() {
    let purged = first_remaining_segment(|log| log.purge(position(1, 1000), Box::new(|_| ())));
    assert!(purged > 1, "no segment was removed");
    let truncated = first_remaining_segment(|log| log.truncate(10, Box::new(|_| ())));
    assert_eq!(truncated, 1);
}

#[test]
fn evicted_entries_are_read_from_disk() {
    let dir = tempfile::tempdir().unwrap();
    let small = LogOptions {
        cache_bytes: 1000,
        ..options(dir.path())
    };
    SegmentLog::create(&small).unwrap();
    let log = SegmentLog::open(small.clone()).unwrap();
    fill(&log, 1, 0..600);
    assert_eq!(read_all(&log), entries(1, 0..600));
    drop(log);
    let log = SegmentLog::open(small).unwrap();
    assert_eq!(read_all(&log), entries(1, 0..600));
}

#[test]
fn gaps_and_oversized_entries_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..3);
    let error = log.append(vec![entry(1, 5)], Box::new(|_| ())).unwrap_err();
    assert!(matches!(error, StoreError::Rejected(_)), "{error}");
    let oversized = Entry {
        payload: vec![0; SMALL_SEGMENT as usize].into(),
        ..entry(1, 3)
    };
    let error = log.append(vec![oversized], Box::new(|_| ())).unwrap_err();
    assert!(matches!(error, StoreError::Rejected(_)), "{error}");
    fill(&log, 1, 3..4);
    assert_eq!(read_all(&log), entries(1, 0..4));
}

/// Corrupts a log of 1,000 entries with `corrupt`, and expects an error that contains `expected`.
#[track_caller]
fn check_corruption(corrupt: impl FnOnce(&Path), expected: &str) {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..1000);
    drop(log);
    corrupt(dir.path());
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
    let text = error.to_string();
    assert!(
        text.contains(expected) && text.contains("maille members remove"),
        "{text}"
    );
}

#[test]
fn corruption_is_rejected_with_a_remedy() {
    let first = |dir: &Path| segment::file_path(dir, 1);
    check_corruption(
        |dir| overwrite(&first(dir), 10_000, &[0xff; 3]),
        "high-water mark shows",
    );
    check_corruption(
        |dir| overwrite(&first(dir), 10_000, &[0; 4096]),
        "high-water mark shows",
    );
    check_corruption(
        |dir| overwrite(&first(dir), 30, &[0xff]),
        "header checksum mismatch",
    );
    check_corruption(|dir| fs::remove_file(first(dir)).unwrap(), "are missing");
    check_corruption(
        |dir| fs::remove_file(segment::file_path(dir, 2)).unwrap(),
        "segment 0000000000000002 is missing",
    );
    check_corruption(
        |dir| fs::remove_file(last_segment(dir)).unwrap(),
        "high-water mark shows",
    );
    check_corruption(
        |dir| {
            for number in segment::list(dir).unwrap() {
                fs::remove_file(segment::file_path(dir, number)).unwrap();
            }
        },
        "high-water mark shows",
    );
    check_corruption(
        |dir| fs::remove_file(dir.join("mark")).unwrap(),
        "high-water mark is missing",
    );
    check_corruption(
        |dir| overwrite(&dir.join("mark"), 0, &[1; 1024]),
        "no slot of the high-water mark",
    );
    check_corruption(
        |dir| {
            let path = last_segment(dir);
            let end = data_end(&path);
            overwrite(&path, end - 20, &[0; 20]);
        },
        "high-water mark shows",
    );
    check_corruption(
        |dir| {
            let file = fs::OpenOptions::new()
                .write(true)
                .open(last_segment(dir))
                .unwrap();
            file.set_len(segment::HEADER_BYTES + 100).unwrap();
        },
        "high-water mark shows",
    );
}

#[test]
fn corruption_beyond_the_mark_is_detected_from_later_records() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    let copy = tempfile::tempdir().unwrap();
    let copy_file =
        |path: &Path| fs::copy(path, copy.path().join(path.file_name().unwrap())).unwrap();
    // Copy the directory while the log is open. The mark is still at the start, because it advances
    // only after an idle second.
    copy_file(&dir.path().join("mark"));
    fill(&log, 1, 0..20);
    copy_file(&last_segment(dir.path()));
    overwrite(
        &last_segment(copy.path()),
        segment::HEADER_BYTES as usize + 500,
        &[0xff],
    );
    let error = open(copy.path()).unwrap_err();
    assert!(
        error.to_string().contains("shows that it was durable"),
        "{error}"
    );
}

#[test]
fn torn_write_is_removed_and_the_log_continues() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..20);
    drop(log);
    // A group of three records, the first of them torn. None was acknowledged.
    let path = last_segment(dir.path());
    let end = data_end(&path);
    let mut group = Vec::new();
    for index in 20..23 {
        record::put_entry(&mut group, index + 2, 21, &entry(1, index));
    }
    group[50..90].fill(0);
    overwrite(&path, end, &group);

    let log = open(dir.path()).unwrap();
    assert_eq!(read_all(&log), entries(1, 0..20));
    fill(&log, 2, 20..25);
    drop(log);
    let log = open(dir.path()).unwrap();
    let mut expected = entries(1, 0..20);
    expected.extend(entries(2, 20..25));
    assert_eq!(read_all(&log), expected);
}

#[test]
fn record_from_a_newer_version_is_not_a_torn_write() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    fill(&log, 1, 0..20);
    drop(log);
    // The newer version was killed before the mark advanced.
    let path = last_segment(dir.path());
    let mut newer = Vec::new();
    record::put_entry(&mut newer, 22, 21, &entry(1, 20));
    newer[record::PREFIX_BYTES + record::FORMAT_OFFSET] = 2;
    let checksum = crc32c::crc32c(&newer[record::PREFIX_BYTES..]);
    newer[4..record::PREFIX_BYTES].copy_from_slice(&checksum.to_le_bytes());
    overwrite(&path, data_end(&path), &newer);

    let before = fs::read(&path).unwrap();
    let error = open(dir.path()).unwrap_err();
    let is_newer = matches!(error, StoreError::Format { found: 2, .. });
    assert!(is_newer, "{error}");
    assert!(
        fs::read(&path).unwrap() == before,
        "the segment was modified"
    );
}

#[test]
fn newer_file_format_is_not_reported_as_corruption() {
    let check = |file: fn(&Path) -> std::path::PathBuf| {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        // The format field follows the magic number.
        overwrite(&file(dir.path()), 8, &[2]);
        let error = open(dir.path()).unwrap_err();
        let is_newer = matches!(error, StoreError::Format { found: 2, .. });
        assert!(is_newer, "{error}");
    };
    check(last_segment);
    check(|dir| dir.join("mark"));
}

#[test]
fn log_of_another_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let other = LogOptions {
        directory: DirectoryId::from_bytes([8; 16]),
        ..options(dir.path())
    };
    let error = SegmentLog::open(other).unwrap_err();
    assert!(matches!(error, StoreError::Foreign { .. }), "{error}");
}

/// Fails the nth sync, and counts the syncs after it.
#[derive(Debug)]
struct FailingSync {
    remaining: AtomicU32,
    after: AtomicU32,
}

impl FileSystem for FailingSync {
    fn sync_data(&self, file: &fs::File) -> std::io::Result<()> {
        match self
            .remaining
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |remaining| {
                remaining.checked_sub(1)
            }) {
            Ok(1) => Err(std::io::Error::other("the disk has gone")),
            Ok(_) => file.sync_data(),
            Err(_) => {
                self.after.fetch_add(1, Ordering::SeqCst);
                file.sync_data()
            }
        }
    }

    fn sync_directory(&self, path: &Path) -> std::io::Result<()> {
        Disk.sync_directory(path)
    }
}

#[test]
fn no_sync_is_attempted_after_a_failed_one() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let fs = Arc::new(FailingSync {
        remaining: AtomicU32::new(u32::MAX),
        after: AtomicU32::new(0),
    });
    let (failure_tx, failures) = mpsc::channel();
    let log = SegmentLog::open(LogOptions {
        fs: fs.clone(),
        on_failure: OnFailure(Arc::new(move |error| {
            failure_tx.send(error.full_text()).unwrap()
        })),
        ..options(dir.path())
    })
    .unwrap();
    fill(&log, 1, 0..3);
    // The spare segment's own sync must not be the one that fails.
    let spare = dir.path().join("spare");
    let started = std::time::Instant::now();
    while !spare.exists() {
        assert!(started.elapsed().as_secs() < 20, "no spare segment");
        std::thread::yield_now();
    }
    fs.remaining.store(1, Ordering::SeqCst);
    let error = wait(|done| log.append(vec![entry(1, 3)], done).unwrap()).unwrap_err();
    assert!(error.full_text().contains("the disk has gone"), "{error}");
    let error = wait(|done| log.append(vec![entry(1, 4)], done).unwrap()).unwrap_err();
    assert!(matches!(error, StoreError::Closed(_)), "{error}");
    drop(log);
    assert_eq!(
        fs.after.load(Ordering::SeqCst),
        0,
        "the log synced again after a failure"
    );
    assert_eq!(failures.try_iter().count(), 1);
}

#[test]
fn writer_panic_is_reported_as_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let (failure_tx, failures) = mpsc::channel();
    let log = SegmentLog::open(LogOptions {
        fs: Arc::new(PanickingFs),
        on_failure: OnFailure(Arc::new(move |error| {
            failure_tx.send(error.full_text()).unwrap()
        })),
        ..options(dir.path())
    })
    .unwrap();
    log.save_vote(vote(1), Box::new(|_| ()));
    let failure = failures.recv_timeout(std::time::Duration::from_secs(20));
    let failure = failure.unwrap();
    assert!(failure.contains("panicked"), "{failure}");
}

#[test]
fn writes_complete_in_order_after_the_sync() {
    #[derive(Debug, Default)]
    struct Counting(AtomicU32);
    impl FileSystem for Counting {
        fn sync_data(&self, file: &fs::File) -> std::io::Result<()> {
            file.sync_data()?;
            self.0.fetch_add(1, Ordering::SeqCst);
            Ok(())
        }
        fn sync_directory(&self, path: &Path) -> std::io::Result<()> {
            Disk.sync_directory(path)
        }
    }
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let fs = Arc::new(Counting::default());
    let log = SegmentLog::open(LogOptions {
        fs: fs.clone(),
        ..options(dir.path())
    })
    .unwrap();
    let (tx, completions) = mpsc::channel();
    let before = fs.0.load(Ordering::SeqCst);
    for index in 0..200 {
        let (tx, fs) = (tx.clone(), fs.clone());
        let done = move |result: Result<(), StoreError>| {
            tx.send((index, result.is_ok(), fs.0.load(Ordering::SeqCst)))
                .unwrap()
        };
        log.append(vec![entry(0, index)], Box::new(done)).unwrap();
        assert_eq!(
            log.read(index..index + 1, 1).unwrap(),
            entries(0, index..index + 1)
        );
    }
    drop(log);
    drop(tx);
    let completions: Vec<_> = completions.iter().collect();
    assert_eq!(
        completions.iter().map(|a| a.0).collect::<Vec<_>>(),
        (0..200).collect::<Vec<_>>()
    );
    assert!(
        completions
            .iter()
            .all(|(_, ok, syncs)| *ok && *syncs > before),
        "{completions:?}"
    );
}

/// Fails segment preallocation with a full disk, `times` times.
#[derive(Debug)]
struct FullDisk {
    times: u32,
    attempts: AtomicU32,
}

impl FullDisk {
    fn times(times: u32) -> Arc<Self> {
        let attempts = AtomicU32::new(0);
        Arc::new(Self { times, attempts })
    }
}

impl FileSystem for FullDisk {
    fn sync_data(&self, file: &fs::File) -> std::io::Result<()> {
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let is_spare = path.ends_with("spare.tmp");
        if is_spare && self.attempts.fetch_add(1, Ordering::SeqCst) < self.times {
            Err(std::io::ErrorKind::StorageFull.into())
        } else {
            file.sync_data()
        }
    }

    fn sync_directory(&self, path: &Path) -> std::io::Result<()> {
        Disk.sync_directory(path)
    }
}

#[test]
fn log_blocked_on_a_full_disk_can_be_closed() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    fs::remove_file(dir.path().join("spare")).unwrap();
    let (failure_tx, failures) = mpsc::channel();
    let log = SegmentLog::open(LogOptions {
        fs: FullDisk::times(u32::MAX),
        on_failure: OnFailure(Arc::new(move |error| {
            failure_tx.send(error.full_text()).unwrap()
        })),
        ..options(dir.path())
    })
    .unwrap();
    let (reply, rx) = mpsc::channel();
    let done = move |result: Result<(), StoreError>| reply.send(result).unwrap();
    // More than fits in one segment.
    log.append(entries(0, 0..1_000), Box::new(done)).unwrap();
    std::thread::spawn(move || drop(log));
    let timeout = std::time::Duration::from_secs(20);
    let reply = rx.recv_timeout(timeout).expect("the log did not close");
    assert!(reply.unwrap_err().is_disk_full());
    assert_eq!(
        failures.iter().count(),
        0,
        "closing must not be reported as a failure"
    );
}

#[test]
fn disk_full_and_recovery_are_each_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    fs::remove_file(dir.path().join("spare")).unwrap();
    let options = LogOptions {
        fs: FullDisk::times(2),
        ..options(dir.path())
    };
    let recovered = recover::recover(&options).unwrap();
    let index = Arc::new(Mutex::new(recovered.index));
    let (jobs, queue) = mpsc::channel();
    let (tail, mark) = (recovered.tail, recovered.mark);
    let segments = retained::RetainedSegments::open(dir.path()).unwrap();
    let writer = LogWriter::new(
        options,
        tail,
        mark,
        segments,
        index.clone(),
        queue,
        Arc::default(),
    );
    // More than fits in one segment.
    let entries = entries(0, 0..1_000);
    index.lock().append(&entries).unwrap();
    jobs.send(LogJob::Append(entries, Box::new(|_| ())))
        .unwrap();
    drop(jobs);
    let output = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(output.reopen().unwrap());
    // Run the writer on this thread to capture its log output.
    tracing::subscriber::with_default(subscriber.finish(), || writer.run());
    let output = fs::read_to_string(output.path()).unwrap();
    for message in ["the disk is full", "space is available again"] {
        assert_eq!(output.matches(message).count(), 1, "{output}");
    }
}
