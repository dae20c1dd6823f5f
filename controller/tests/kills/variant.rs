//! Controller variants: the real one, and two with an injected bug that loses writes.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use controller_raft::{OpenLog, Timing};
use controller_store::file_system::{Disk, FileSystem};
use controller_store::log::{LogEngine, LogOptions, SegmentLog};
use maille_controller::app::{self, RaftOptions};
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::early_log::EarlyLog;
use crate::lossy_log::LossyLog;
use crate::stall::Stall;

/// The argument that makes this binary run as a controller.
pub const CONTROLLER: &str = "controller";
/// Small, so that segments are created and purged constantly.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The Raft and log behaviour of the controllers under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    /// The production behaviour.
    Correct,
    /// A log has other entries than the leader's under the same IDs.
    DivergedLog,
    /// The log acknowledges appends before it writes them.
    EarlyFlush,
}

impl Variant {
    const ALL: [Self; 3] = [Self::Correct, Self::DivergedLog, Self::EarlyFlush];

    /// Returns the variant's command-line name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Correct => "sound",
            Self::DivergedLog => "diverged-log",
            Self::EarlyFlush => "early-flush",
        }
    }

    /// Parses a command-line name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|variant| variant.name() == name)
    }

    fn engine(self, delay: Duration, stall: Stall) -> RaftOptions {
        let open = move |options: LogOptions| {
            // A faulty log stalls only its entries, so that votes can still be saved.
            let disk = SlowDisk {
                delay,
                stall: (self == Self::Correct).then(|| stall.clone()),
            };
            let options = LogOptions {
                segment_bytes: SEGMENT_BYTES,
                fs: Arc::new(disk),
                ..options
            };
            SegmentLog::create(&options)?;
            let log = SegmentLog::open(options)?;
            let engine: Arc<dyn LogEngine> = match self {
                Self::Correct => Arc::new(log),
                Self::DivergedLog => Arc::new(LossyLog {
                    log,
                    stall: stall.clone(),
                }),
                Self::EarlyFlush => Arc::new(EarlyLog::new(log, stall.clone())),
            };
            Ok(engine)
        };
        RaftOptions {
            timing: Timing::default(),
            open_log: OpenLog(Arc::new(open)),
        }
    }
}

/// A disk that delays each log sync, which widens the window in which a kill loses data.
#[derive(Debug)]
struct SlowDisk {
    delay: Duration,
    stall: Option<Stall>,
}

impl FileSystem for SlowDisk {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        std::thread::sleep(self.delay);
        if let Some(stall) = &self.stall {
            stall.wait();
        }
        Disk.sync_data(file)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        Disk.sync_directory(path)
    }
}

/// Returns the arguments that start this binary as a controller.
pub fn arguments(config: &Path, variant: Variant, delay: Duration) -> [String; 4] {
    [
        CONTROLLER.to_owned(),
        config.to_string_lossy().into_owned(),
        variant.name().to_owned(),
        delay.as_millis().to_string(),
    ]
}

/// Runs a controller until it exits.
pub fn run_controller(arguments: &[String]) -> ExitCode {
    // The controller must not outlive the test, however the test exits.
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("cannot set the parent death signal: {error}");
        return ExitCode::FAILURE;
    }
    let [config, variant, delay] = arguments else {
        eprintln!("`{CONTROLLER}` takes three arguments");
        return ExitCode::FAILURE;
    };
    let variant = Variant::from_name(variant);
    let (Some(variant), Ok(delay)) = (variant, delay.parse()) else {
        eprintln!("invalid variant or delay in milliseconds: {arguments:?}");
        return ExitCode::FAILURE;
    };
    let config = Path::new(config);
    let options = variant.engine(Duration::from_millis(delay), Stall::beside(config));
    app::run(config, options)
}
