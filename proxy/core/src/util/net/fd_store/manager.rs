//! A gateway's connection to systemd. Unlike a sidecar, a gateway leaves the store filled while it
//! starts, and a reload changes its main process.

use super::{FD_NAME, adopt_fds, barrier, clear_store, find_notify_socket, passed_fds, sd_notify};
use std::env;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::PathBuf;

/// The systemd that manages this process.
#[derive(Debug)]
pub struct ServiceManager {
    notify_socket: PathBuf,
}

impl ServiceManager {
    /// Returns the manager if it started this process.
    pub fn of_main_process() -> Option<Self> {
        let notify_socket = find_notify_socket(std::process::id(), |name| env::var(name).ok())?;
        Some(Self { notify_socket })
    }

    /// Returns the manager if this process descends from a unit's `ExecReload=`.
    pub fn of_reload() -> Option<Self> {
        env::var_os("MAINPID")?;
        let notify_socket = env::var_os("NOTIFY_SOCKET")?.into();
        Some(Self { notify_socket })
    }

    /// Takes the descriptors that systemd passed from its store. Later calls return nothing.
    pub fn take_inherited() -> Vec<OwnedFd> {
        let passed = passed_fds(std::process::id(), |name| env::var(name).ok());
        adopt_fds(&passed).into_iter().map(OwnedFd::from).collect()
    }

    /// Adds a descriptor to the store. systemd ignores duplicates, and removes a socket that has
    /// been shut down.
    pub fn store(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        // Version 0.2.0 closes only the inherited descriptors of this name. After a rollback, it
        // could never bind the address of a socket with another name.
        let message = format!("FDSTORE=1\nFDNAME={FD_NAME}");
        sd_notify(&self.notify_socket, &message, Some(fd))
    }

    /// Empties the store.
    pub fn clear_store(&self) -> io::Result<()> {
        clear_store(&self.notify_socket)
    }

    /// Makes this process the unit's main process, and waits until systemd has processed that.
    pub fn become_main_process(&self) -> io::Result<()> {
        let message = format!("MAINPID={}", std::process::id());
        sd_notify(&self.notify_socket, &message, None)?;
        // systemd reads notifications before it handles a process's exit, so a late one is safe.
        barrier(&self.notify_socket).ok();
        Ok(())
    }
}
