//! Notifications to systemd. Its file descriptor store keeps listening sockets open across a
//! restart, so that clients wait rather than fail (<https://systemd.io/FILE_DESCRIPTOR_STORE/>).

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use socket2::Socket;
use std::env;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The `FDNAME` of all stored sockets. They are distinguished by their type and address.
const FD_NAME: &str = "listener";
/// The first descriptor that systemd passes (`sd_listen_fds(3)`).
const LISTEN_FDS_START: RawFd = 3;
/// Time for systemd to receive and process a message. It takes milliseconds, except during a
/// reload.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// The systemd that manages this process.
#[derive(Debug)]
pub struct ServiceManager {
    notify_socket: PathBuf,
}

impl ServiceManager {
    /// Returns a manager that receives notifications on this socket.
    pub fn new(notify_socket: PathBuf) -> Self {
        Self { notify_socket }
    }

    /// Returns the manager if it started this process.
    pub fn of_main_process() -> Option<Self> {
        find_notify_socket(std::process::id(), |name| env::var(name).ok()).map(Self::new)
    }

    /// Returns the manager if this process descends from a unit's `ExecReload=`.
    pub fn of_reload() -> Option<Self> {
        env::var_os("MAINPID")?;
        Some(Self::new(env::var_os("NOTIFY_SOCKET")?.into()))
    }

    /// Takes the descriptors that systemd passed from its store. Later calls return nothing.
    pub fn take_inherited() -> Vec<OwnedFd> {
        let passed = passed_fds(std::process::id(), |name| env::var(name).ok());
        adopt_fds(&passed).into_iter().map(OwnedFd::from).collect()
    }

    /// Adds a descriptor to the store. systemd ignores duplicates, and removes a socket that has
    /// been shut down.
    pub fn store(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        let message = format!("FDSTORE=1\nFDNAME={FD_NAME}");
        sd_notify(&self.notify_socket, &message, Some(fd))
    }

    /// Empties the store and waits for completion, because its addresses are in use until then.
    pub fn clear_store(&self) -> io::Result<()> {
        let message = format!("FDSTOREREMOVE=1\nFDNAME={FD_NAME}");
        sd_notify(&self.notify_socket, &message, None)?;
        barrier(&self.notify_socket)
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

/// Notifies systemd that DNS is being served, so that it can start the units that depend on it.
pub fn notify_ready() {
    let get_env = |name: &str| env::var(name).ok();
    let Some(manager) = find_notify_socket(std::process::id(), get_env) else {
        return;
    };
    if let Err(error) = sd_notify(&manager, "READY=1", None) {
        tracing::warn!(%error, "cannot notify systemd of startup; systemd may stop this process");
    }
}

/// Returns the notification socket if systemd started the process `pid`. Otherwise the variable is
/// inherited, or points to another program.
fn find_notify_socket(pid: u32, get_env: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let is_for_us = get_env("SYSTEMD_EXEC_PID") == Some(pid.to_string());
    let socket = get_env("NOTIFY_SOCKET").filter(|_| is_for_us);
    socket.map(PathBuf::from)
}

/// Returns the descriptors that systemd passed from its store to the process `pid`.
fn passed_fds(pid: u32, get_env: impl Fn(&str) -> Option<String>) -> Vec<RawFd> {
    // A child of the intended process inherits the variables, but not the descriptors.
    if get_env("LISTEN_PID") != Some(pid.to_string()) {
        return Vec::new();
    }
    let names = get_env("LISTEN_FDNAMES").unwrap_or_default();
    let named = (LISTEN_FDS_START..).zip(names.split(':'));
    named
        .filter_map(|(descriptor, name)| (name == FD_NAME).then_some(descriptor))
        .collect()
}

/// Takes ownership of the passed descriptors. Later calls return nothing.
#[allow(
    unsafe_code,
    reason = "systemd passes raw descriptor numbers, which no safe API converts to sockets"
)]
fn adopt_fds(passed: &[RawFd]) -> Vec<Socket> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let adopt = |descriptor: &RawFd| {
        // SAFETY: systemd opened the descriptor for this process before it started, and no other
        // code uses it.
        let socket = Socket::from(unsafe { OwnedFd::from_raw_fd(*descriptor) });
        // Health check commands must not inherit the socket. An unusable one is closed and bound
        // again later.
        socket.set_cloexec(true).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(socket)
    };
    passed.iter().filter_map(adopt).collect()
}

/// Waits until systemd has processed all earlier messages.
fn barrier(manager: &Path) -> io::Result<()> {
    let (mut done, barrier) = UnixStream::pair()?;
    sd_notify(manager, "BARRIER=1", Some(barrier.as_fd()))?;
    drop(barrier);
    done.set_read_timeout(Some(NOTIFY_TIMEOUT))?;
    // systemd closes its end once it has processed this message.
    io::copy(&mut done, &mut io::sink())?;
    Ok(())
}

/// Sends a message and an optional descriptor, as `sd_notify(3)` does.
fn sd_notify(manager: &Path, message: &str, fd: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(manager)?;
    socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if fd.is_some() {
        control.push(SendAncillaryMessage::ScmRights(fd.as_slice()));
    }
    let message = [IoSlice::new(message.as_bytes())];
    sendmsg(&socket, &message, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustix::io::{FdFlags, fcntl_getfd};
    use socket2::{Domain, Type};
    use std::os::fd::IntoRawFd;

    #[test]
    fn only_listeners_passed_to_this_process_are_taken() {
        let check = |pid: &str, names: &str, expected: &[RawFd]| {
            let get_env = |name: &str| match name {
                "LISTEN_PID" => Some(pid.to_owned()),
                "LISTEN_FDNAMES" => Some(names.to_owned()),
                _ => None,
            };
            assert_eq!(passed_fds(7, get_env), expected, "{pid} {names}");
        };
        check("7", "listener:web.socket:listener", &[3, 5]);
        check("7", "", &[]);
        check("8", "listener", &[]);
    }

    #[test]
    fn only_the_systemd_that_started_this_process_is_notified() {
        let check = |pid: Option<&str>, expected: Option<&str>| {
            let get_env = |name: &str| match name {
                "SYSTEMD_EXEC_PID" => pid.map(str::to_owned),
                "NOTIFY_SOCKET" => Some("/run/notify".to_owned()),
                _ => None,
            };
            let found = find_notify_socket(7, get_env);
            assert_eq!(found.as_deref(), expected.map(Path::new), "{pid:?}");
        };
        check(Some("7"), Some("/run/notify"));
        check(Some("8"), None);
        check(None, None);
    }

    #[test]
    fn passed_descriptors_are_adopted_once_and_close_on_exec() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        socket.set_cloexec(false).unwrap();
        let passed = [socket.into_raw_fd()];
        let sockets = adopt_fds(&passed);
        let flags = fcntl_getfd(&sockets[0]).unwrap();
        assert!(flags.contains(FdFlags::CLOEXEC));
        assert!(adopt_fds(&passed).is_empty());
    }
}
