//! Runs commands.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time that an interrupted command gets to clean up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]);
    command
}

/// Returns the standard output of a command that must succeed.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?)
}

/// How a command or a unit has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    Interrupted,
}

/// Interrupts commands at a time limit, or when this process gets a signal.
pub(crate) struct Deadline {
    start: Instant,
    limit: Duration,
    is_signalled: Arc<AtomicBool>,
}

impl Deadline {
    pub(crate) fn after(limit: Duration) -> anyhow::Result<Self> {
        let is_signalled = Arc::<AtomicBool>::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, is_signalled.clone())?;
        }
        Ok(Self {
            start: Instant::now(),
            limit,
            is_signalled,
        })
    }

    pub(crate) fn remaining(&self) -> Duration {
        if self.is_signalled.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        self.limit.saturating_sub(self.start.elapsed())
    }

    pub(crate) fn run(&self, command: &mut Command) -> anyhow::Result<Outcome> {
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        let mut child = child.with_context(|| format!("cannot start {command:?}"))?;
        while !self.remaining().is_zero() {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(Outcome::Passed),
                Some(_) => return Ok(Outcome::Failed),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
        interrupt(child)?;
        Ok(Outcome::Interrupted)
    }
}

/// Stops a process group as Ctrl-C does, and kills the processes that ignore it.
fn interrupt(mut leader: Child) -> std::io::Result<()> {
    let group = Pid::from_child(&leader);
    let start = Instant::now();
    kill_process_group(group, Signal::INT)?;
    while leader.try_wait()?.is_none() || test_kill_process_group(group).is_ok() {
        if start.elapsed() > CLEANUP_TIMEOUT {
            // The last process may have exited just now.
            kill_process_group(group, Signal::KILL).ok();
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    leader.wait().map(drop)
}
