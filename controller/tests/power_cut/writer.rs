//! The child process: writes to the store as Raft does, and prints pending removals and
//! acknowledgements to stdout.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller_store::StoreError;
use controller_store::directory::DataDirectory;
use controller_store::file_system::FileSystem;
use controller_store::log::{
    Completion, LogEngine, LogOptions, OnFailure, SegmentLog, Vote, log_dir,
};
use controller_store::snapshot::{SnapshotHeader, SnapshotStore};
use controller_store::table::{Row, Table, Tables};

use crate::content;
use crate::expected::WriterEvent;
use crate::fault::SyncFault;

/// The argument that makes this binary run as the writer.
pub const WRITER: &str = "writer";
/// Small, so that segments are created and purged constantly.
const SEGMENT_BYTES: u64 = 1 << 20;
/// Maximum writes in flight, as in Raft.
const IN_FLIGHT: usize = 32;
/// Entries between truncations, and entries that each one removes.
const TRUNCATE_EVERY: u64 = 700;
const TRUNCATED_ENTRIES: u64 = 5;
/// Entries between votes, and entries retained behind a snapshot.
const VOTE_EVERY: u64 = 150;
const RETAINED_ENTRIES: u64 = 300;
const SNAPSHOT_EVERY: Duration = Duration::from_millis(100);

/// The stores in a data directory.
#[derive(Debug)]
pub struct Store {
    _directory: DataDirectory,
    pub log: SegmentLog,
    pub tables: Tables,
    pub snapshots: SnapshotStore,
}

impl Store {
    /// Opens or creates the stores, as `raft` does.
    pub fn open(path: &Path, media: Arc<dyn FileSystem>) -> Result<Self, StoreError> {
        let directory = DataDirectory::open(path, media.clone())?;
        let on_failure = OnFailure(Arc::new(|error| {
            eprintln!("the store failed: {}", error.full_text());
            std::process::exit(1);
        }));
        let snapshots = SnapshotStore::open(&path.join("snapshots"), media.clone())?;
        let tables = Tables::open(&path.join("tables"), media.clone(), on_failure.clone())?;
        let options = LogOptions {
            segment_bytes: SEGMENT_BYTES,
            ..LogOptions::new(log_dir(path), directory.id(), media, on_failure)
        };
        SegmentLog::create(&options)?;
        Ok(Self {
            log: SegmentLog::open(options)?,
            _directory: directory,
            tables,
            snapshots,
        })
    }
}

/// Prints each event in a single write, so that a cut never leaves a partial line.
#[derive(Debug, Clone, Default)]
struct Reporter(Arc<Mutex<()>>);

impl Reporter {
    fn emit(&self, line: &WriterEvent) {
        let _guard = self.0.lock().expect("the stdout mutex is not poisoned");
        let result = std::io::stdout().write_all(format!("{line}\n").as_bytes());
        if result.is_err() {
            std::process::exit(1);
        }
    }
}

/// Writes until the process is killed.
pub fn run(arguments: &[String]) -> ExitCode {
    if let Err(error) =
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
    {
        eprintln!("cannot set the parent death signal: {error}");
        return ExitCode::FAILURE;
    }
    let [path, fault] = arguments else {
        eprintln!("`{WRITER}` takes two arguments");
        return ExitCode::FAILURE;
    };
    let fault = SyncFault::from_name(fault).expect("the parent passes a valid fault name");
    let store = match Store::open(Path::new(path), Arc::new(fault)) {
        Ok(store) => Arc::new(store),
        Err(error) => {
            eprintln!("{}", error.full_text());
            return ExitCode::FAILURE;
        }
    };
    let report = Reporter::default();
    let durable = Arc::new(AtomicU64::new(0));
    let mut threads = Vec::new();
    let (thread_store, thread_report, upto) = (store.clone(), report.clone(), durable.clone());
    threads.push(std::thread::spawn(move || {
        write_log(&thread_store, &thread_report, &upto)
    }));
    let (thread_store, thread_report) = (store.clone(), report.clone());
    threads.push(std::thread::spawn(move || {
        write_rows(&thread_store, &thread_report)
    }));
    threads.push(std::thread::spawn(move || {
        write_snapshots(&store, &report, &durable)
    }));
    for thread in threads {
        if thread.join().is_err() {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Takes an in-flight slot and returns a callback that prints `line` and then runs `after`.
fn acknowledge(
    report: &Reporter,
    line: WriterEvent,
    slots: &SyncSender<()>,
    after: impl FnOnce() + Send + 'static,
) -> Completion {
    let (report, slots) = (report.clone(), slots.clone());
    slots
        .send(())
        .expect("the slot receiver outlives the writer");
    Box::new(move |result: Result<(), StoreError>| {
        match result {
            Ok(()) => report.emit(&line),
            Err(error) => eprintln!("not acknowledged: {}", error.full_text()),
        }
        after();
    })
}

/// Frees one in-flight slot.
fn release_slot(used: &Mutex<Receiver<()>>) {
    let used = used
        .lock()
        .expect("the slot mutex is not poisoned")
        .try_recv();
    used.expect("each completed write holds a slot");
}

fn write_log(store: &Store, report: &Reporter, durable: &Arc<AtomicU64>) {
    let state = store.log.state();
    let mut next = state.last.map_or(1, |last| last.index + 1);
    let mut term = state.vote.map_or(0, |vote| vote.term) + 1;
    let (slots, used) = sync_channel(IN_FLIGHT);
    let used = Arc::new(Mutex::new(used));
    let release = || {
        let used = used.clone();
        move || release_slot(&used)
    };
    let vote = |term: u64| {
        let vote = Vote {
            term,
            node: 1,
            committed: true,
        };
        let done = acknowledge(report, WriterEvent::Voted(term), &slots, release());
        store.log.save_vote(vote, done);
    };
    vote(term);
    loop {
        if next.is_multiple_of(VOTE_EVERY) {
            term += 1;
            vote(term);
        }
        if next.is_multiple_of(TRUNCATE_EVERY) {
            // Continue in a later term, as after a leader change.
            term += 1;
            vote(term);
            next -= TRUNCATED_ENTRIES;
            report.emit(&WriterEvent::Truncating { from: next, term });
            let done = acknowledge(report, WriterEvent::Truncated(next), &slots, release());
            store.log.truncate(next, done);
            for index in next..=next + TRUNCATED_ENTRIES {
                append(store, report, &slots, release(), (term, index), durable);
            }
            next += TRUNCATED_ENTRIES + 1;
        }
        append(store, report, &slots, release(), (term, next), durable);
        next += 1;
    }
}

fn append(
    store: &Store,
    report: &Reporter,
    slots: &SyncSender<()>,
    release: impl FnOnce() + Send + 'static,
    (term, index): (u64, u64),
    durable: &Arc<AtomicU64>,
) {
    let durable = durable.clone();
    let after = move || {
        durable.store(term << 32 | index, Ordering::SeqCst);
        release();
    };
    let done = acknowledge(report, WriterEvent::Entry { term, index }, slots, after);
    if let Err(error) = store.log.append(vec![content::entry(term, index)], done) {
        eprintln!("{}", error.full_text());
        std::process::exit(1);
    }
}

fn write_rows(store: &Store, report: &Reporter) {
    let (slots, used) = sync_channel(IN_FLIGHT);
    let used = Arc::new(Mutex::new(used));
    let issuance_row = |number: u64| Row {
        table: Table::Issuance,
        key: number.to_be_bytes().to_vec().into(),
        value: Some(content::row(number)),
    };
    let written = store.tables.scan(Table::Issuance, &[], usize::MAX);
    let first = written.map_or(0, |rows| rows.len() as u64);
    for number in first..=u64::MAX {
        let hint = Row {
            table: Table::Hints,
            key: b"committed".as_slice().into(),
            value: Some(number.to_be_bytes().to_vec().into()),
        };
        store.tables.write_deferred(vec![hint]);
        let used = used.clone();
        let after = move || release_slot(&used);
        let done = acknowledge(report, WriterEvent::Row(number), &slots, after);
        store.tables.write(vec![issuance_row(number)], done);
    }
}

fn write_snapshots(store: &Store, report: &Reporter, durable: &AtomicU64) {
    let mut last = 0;
    loop {
        std::thread::sleep(SNAPSHOT_EVERY);
        let latest = durable.load(Ordering::SeqCst);
        // Entries that may still be truncated do not count as committed.
        let (term, index) = (
            latest >> 32,
            (latest & 0xffff_ffff).saturating_sub(2 * TRUNCATED_ENTRIES),
        );
        if index <= last {
            continue;
        }
        let found = store.log.read(index..index + 1, usize::MAX);
        let Some(position) = found
            .ok()
            .and_then(|found| found.first().map(|entry| entry.position))
        else {
            continue;
        };
        debug_assert!(position.term <= term);
        let header = SnapshotHeader {
            cluster: "cluster".to_owned(),
            level: 1,
            position: Some(position),
            membership: bytes::Bytes::new(),
        };
        let published = store.snapshots.create(&header).and_then(|mut writer| {
            writer.write(&content::snapshot(index))?;
            store.snapshots.publish(writer.finish()?)
        });
        if let Err(error) = published {
            eprintln!("{}", error.full_text());
            std::process::exit(1);
        }
        report.emit(&WriterEvent::Snapshot(index));
        last = index;
        let upto = index.saturating_sub(RETAINED_ENTRIES);
        let Some(upto) = store
            .log
            .read(upto..upto + 1, usize::MAX)
            .ok()
            .and_then(|found| found.into_iter().next())
        else {
            continue;
        };
        report.emit(&WriterEvent::Purging(upto.position.index));
        let (report, line) = (report.clone(), WriterEvent::Purged(upto.position.index));
        store.log.purge(
            upto.position,
            Box::new(move |result| {
                if result.is_ok() {
                    report.emit(&line)
                }
            }),
        );
    }
}
