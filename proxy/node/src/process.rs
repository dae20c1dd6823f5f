//! Processes that outlive the one that started them.

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::fd::OwnedFd;
use tokio::net::unix::pipe::Receiver;

/// A process, which a later one with the same PID is not mistaken for. Older ones sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProcessId {
    /// Clock ticks since the node's boot.
    pub(super) started: u64,
    pub(super) pid: i32,
}

impl ProcessId {
    /// Returns `None` if the process has exited.
    pub(super) fn of(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses may contain anything. Fields 3 and 22 follow (proc_pid_stat(5)).
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
        fields.next().filter(|state| !["Z", "X"].contains(state))?;
        let started = fields.nth(18)?.parse().ok()?;
        Some(Self { started, pid })
    }

    pub(super) fn is_running(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Returns a pidfd, or `None` if the process has exited.
    pub(super) fn open(self) -> Option<OwnedFd> {
        let descriptor = pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok()?;
        self.is_running().then_some(descriptor)
    }

    /// Sends a signal, unless the process has exited.
    pub(super) fn signal(self, signal: Signal) {
        if let Some(descriptor) = self.open() {
            pidfd_send_signal(descriptor, signal).ok();
        }
    }

    pub(super) async fn exited(self) {
        // A pidfd becomes readable at the exit. This is the only safe way to have tokio poll it.
        let watch = |descriptor| Receiver::from_owned_fd_unchecked(descriptor).ok();
        if let Some(descriptor) = self.open().and_then(watch) {
            descriptor.readable().await.ok();
        }
    }
}
