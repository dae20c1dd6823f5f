//! The file in which a run of `maille-init` leaves its command line for the watcher. Its lock keeps
//! the two from changing the rules at the same time.

use std::{
    env,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::SystemTime,
};

use clap::Parser;
use serde::{Deserialize, Serialize};

use super::accepted_ports;
use crate::{
    apply::{self, Outcome},
    args::{Args, CommandLine},
    error::InitError,
    plan::Mode,
    proxy_config,
};

/// Holds one file for each network namespace, named by its inode.
const DIRECTORY: &str = "/run/maille-init";
/// A stop is recorded as a flag, because a watcher that does not know a flag leaves the rules
/// alone. After a rollback, it would otherwise redirect DNS to a stopped sidecar.
const STOP_FLAG: &str = "--stop";

/// A run that installed the rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecordedRun {
    arguments: Vec<String>,
    directory: PathBuf,
    /// Distinguishes runs with the same arguments, whose changes are no loss.
    pub(super) time: SystemTime,
    /// The ports of the sidecar's configuration file, when it was last read.
    #[serde(default)]
    pub(super) listed_ports: Vec<u16>,
}

impl RecordedRun {
    fn current(listed_ports: Vec<u16>) -> Self {
        let arguments = env::args_os().map(|it| it.to_string_lossy().into_owned());
        Self {
            arguments: arguments.collect(),
            directory: env::current_dir().unwrap_or_default(),
            time: SystemTime::now(),
            listed_ports,
        }
    }

    /// Returns this run without its outbound rules.
    fn stopped(mut self) -> Self {
        if !self.arguments.iter().any(|argument| argument == STOP_FLAG) {
            self.arguments.push(STOP_FLAG.to_owned());
        }
        self.time = SystemTime::now();
        self
    }

    /// Returns the options for the watcher.
    pub(super) fn args(&self) -> Result<Args, InitError> {
        let parsed = CommandLine::try_parse_from(&self.arguments);
        let parsed = parsed.map_err(|error| InitError::Usage(vec![error.to_string()]))?;
        let proxy_config = parsed.args.proxy_config.as_ref();
        Ok(Args {
            watched: true,
            proxy_config: proxy_config.map(|path| self.directory.join(path)),
            listed_ports: self.listed_ports.clone(),
            resolv_conf: self.directory.join(&parsed.args.resolv_conf),
            ..parsed.args
        })
    }
}

/// The locked file of this network namespace. It is empty until a run has had valid options.
#[derive(Debug)]
pub(super) struct RecordFile(File);

impl RecordFile {
    /// Opens the file, and waits for its lock. The directory exists only on a watched host.
    pub(super) fn lock(create_directory: bool) -> Result<Self, InitError> {
        let open = || -> io::Result<File> {
            let namespace = fs::metadata("/proc/thread-self/ns/net")?.ino();
            if create_directory {
                fs::create_dir_all(DIRECTORY)?;
            }
            let mut options = File::options();
            options.read(true).write(true).create(true).mode(0o600);
            let file = options.open(Path::new(DIRECTORY).join(namespace.to_string()))?;
            file.lock()?;
            Ok(file)
        };
        open().map(Self).map_err(failure("open"))
    }

    /// Returns `None` if the last run removed the rules.
    pub(super) fn read(&mut self) -> Result<Option<RecordedRun>, InitError> {
        let mut read = || -> io::Result<Option<RecordedRun>> {
            let mut text = String::new();
            if self.0.read_to_string(&mut text)? == 0 {
                let reason =
                    "maille-init has not run with valid options; see `journalctl -u maille-init`";
                return Err(io::Error::other(reason));
            }
            Ok(serde_json::from_str(&text)?)
        };
        read().map_err(failure("read"))
    }

    pub(super) fn write(&self, run: Option<&RecordedRun>) -> Result<(), InitError> {
        let write = || -> io::Result<()> {
            let bytes = serde_json::to_vec(&run)?;
            self.0.write_all_at(&bytes, 0)?;
            self.0.set_len(bytes.len() as u64)
        };
        write().map_err(failure("write"))
    }
}

fn failure(verb: &str) -> impl FnOnce(io::Error) -> InitError + use<> {
    InitError::io(format!(
        "cannot {verb} the watcher's options in {DIRECTORY}"
    ))
}

/// Runs the action of `args`, and records it if it changes the rules of a watched host.
pub fn run_and_record(mut args: Args, log: impl Fn(&str)) -> Result<Outcome, InitError> {
    if args.stop {
        return stop();
    }
    if args.simulate || args.check || args.verify {
        args.listed_ports = listed_ports(&args, None, &log);
        return apply::run(&args);
    }
    let mut file = RecordFile::lock(args.watched);
    let previous = file.as_mut().ok().and_then(|file| file.read().ok()?);
    let previous = previous.and_then(|run| run.args().ok());
    args.listed_ports = listed_ports(&args, previous.as_ref(), &log);
    let result = apply::run(&args);
    let file = match file {
        Ok(file) => file,
        // The rules matter more than their watcher.
        Err(error) if args.watched => return result.and(Err(error)),
        Err(_) => return result,
    };
    if args.remove {
        file.write(None)?;
        if let Some(previous) = &previous {
            accepted_ports::store(previous, &[], &log);
        }
    } else if result.is_ok() || (args.watched && args.settings().is_ok()) {
        // After a failure, the watcher retries and reports it.
        file.write(Some(&RecordedRun::current(args.listed_ports)))?;
    }
    result
}

/// Returns the listed ports for a run. A run only adds ports, because it cannot tell a removed port
/// from a typo. The watcher drops them once a sidecar has started without them.
fn listed_ports(args: &Args, previous: Option<&Args>, log: &impl Fn(&str)) -> Vec<u16> {
    // Only the watcher can tell the sidecar which ports are merely listed.
    let is_watched = args.watched || Path::new(DIRECTORY).is_dir();
    if args.remove || !(is_watched || args.proxy_config.is_some()) {
        return Vec::new();
    }
    let mut ports = proxy_config::read_ports(args, log).unwrap_or_default();
    ports.extend(accepted_ports::load(args));
    if let Some(previous) = previous
        && args.mode == Mode::Host
        && previous.proxy_config == args.proxy_config
    {
        ports.extend(&previous.listed_ports);
    }
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// Reduces the rules of the last run to the inbound ones.
fn stop() -> Result<Outcome, InitError> {
    let mut file = RecordFile::lock(false)?;
    let Some(run) = file.read()? else {
        return Ok(Outcome {
            notes: vec!["nothing to stop".to_owned()],
            ..Outcome::default()
        });
    };
    let run = run.stopped();
    // The watcher completes a stop that fails here.
    file.write(Some(&run))?;
    let mut outcome = apply::run(&run.args()?)?;
    let note = "stopped; inbound rules stay until `maille-init --remove`";
    outcome.notes.push(note.to_owned());
    Ok(outcome)
}
