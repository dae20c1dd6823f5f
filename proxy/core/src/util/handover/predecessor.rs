//! The new proxy's side of a takeover.

use super::sockets::local_address;
use super::{SOCKET_NAME, protocol};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal};
use rustix::process::{pidfd_getfd, pidfd_open, pidfd_send_signal};
use socket2::Socket;
use std::fs;
use std::io::{self, ErrorKind, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::info;

/// The wait for the running proxy's sockets. It may first have to serve another successor, which
/// waits up to 20 s to be ready.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// A request to replace the running proxy.
#[derive(Debug, Clone, Copy)]
pub struct TakeOver {
    /// Its PID. Only a gateway of version 0.2.0 needs it, which does not listen for successors.
    pub pid: Option<i32>,
}

/// A failure to get the running proxy's sockets. That proxy is not affected.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    /// The exchange on the socket in `dataDir` failed.
    #[error(
        "cannot get the sockets of the running proxy from {path}; check that it responds and runs as this user"
    )]
    Exchange {
        /// The socket's path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A process has the admin address, but does not listen in `dataDir`.
    #[error(
        "{admin} (listen.admin) is in use, but no proxy answers on {path}; check that dataDir has not changed; a sidecar older than 0.4.0 needs a restart, and a gateway of version 0.2.0 needs --take-over=PID"
    )]
    Silent {
        /// The socket's path.
        path: PathBuf,
        /// The admin address of this proxy.
        admin: SocketAddr,
    },
    /// The kernel does not let this process copy the other's descriptors.
    #[error(
        "cannot copy the sockets of process {pid}; that needs Linux 5.6, the same user and kernel.yama.ptrace_scope=0, or else restart the gateway"
    )]
    Copy {
        /// The process.
        pid: i32,
        /// The cause.
        source: io::Error,
    },
    /// The PID is not that of this proxy.
    #[error(
        "process {pid} does not listen on {admin} (listen.admin); pass the PID of the gateway that uses this configuration"
    )]
    OtherProcess {
        /// The process.
        pid: i32,
        /// The admin address of this proxy.
        admin: SocketAddr,
    },
}

/// The running proxy that this process will replace. If this is dropped, it keeps serving.
#[derive(Debug)]
pub struct Predecessor {
    /// The mesh index of its config, or 0 if that is unknown.
    pub index: u64,
    descriptors: Vec<OwnedFd>,
    link: PredecessorLink,
}

#[derive(Debug)]
enum PredecessorLink {
    Socket(UnixStream),
    /// A pidfd.
    Process(OwnedFd),
}

impl TakeOver {
    /// Gets the descriptors of the proxy that has this data directory and admin address. Returns
    /// `None` if no proxy runs.
    pub fn connect(
        self,
        directory: &Path,
        admin: SocketAddr,
    ) -> Result<Option<Predecessor>, TakeOverError> {
        let path = directory.join(SOCKET_NAME);
        let is_absent = |error: &io::Error| {
            use ErrorKind::{ConnectionRefused, InvalidInput, NotFound};
            // `InvalidInput` means that the path is too long for any socket.
            matches!(error.kind(), NotFound | ConnectionRefused | InvalidInput)
        };
        match (UnixStream::connect(&path), self.pid) {
            (Err(error), Some(pid)) if is_absent(&error) => copy_sockets(pid, admin).map(Some),
            (Err(error), None) if is_absent(&error) => {
                if TcpListener::bind(admin).is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
                    return Err(TakeOverError::Silent { path, admin });
                }
                info!("found no proxy to take over from; starting normally");
                Ok(None)
            }
            (connected, _) => {
                let received = connected.and_then(receive).map(Some);
                received.map_err(|source| TakeOverError::Exchange { path, source })
            }
        }
    }
}

impl Predecessor {
    pub(super) fn take_descriptors(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.descriptors)
    }

    /// Makes the predecessor drain its connections and exit.
    pub fn replace(self) {
        let result = match self.link {
            PredecessorLink::Socket(mut stream) => stream.write_all(&[protocol::ACTIVE]),
            PredecessorLink::Process(process) => {
                pidfd_send_signal(process, Signal::TERM).map_err(io::Error::from)
            }
        };
        match result {
            Ok(()) => info!("took over from the previous process"),
            Err(error) => info!(%error, "took over from a process that had stopped meanwhile"),
        }
    }
}

fn receive(mut stream: UnixStream) -> io::Result<Predecessor> {
    stream.set_read_timeout(Some(OFFER_TIMEOUT))?;
    let mut header = [0; 9];
    stream.read_exact(&mut header).map_err(|error| {
        let is_timeout = error.kind() == ErrorKind::WouldBlock;
        if is_timeout {
            ErrorKind::TimedOut.into()
        } else {
            error
        }
    })?;
    let [version, index @ ..] = header;
    if version != protocol::VERSION {
        let text = format!("it uses the unknown protocol version {version}");
        return Err(io::Error::other(text));
    }
    let mut descriptors = Vec::new();
    while let Some(descriptor) = receive_descriptor(&stream)? {
        descriptors.push(descriptor);
    }
    Ok(Predecessor {
        index: u64::from_be_bytes(index),
        descriptors,
        link: PredecessorLink::Socket(stream),
    })
}

/// Returns `None` after the last descriptor.
fn receive_descriptor(stream: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut byte = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let (mut parts, flags) = ([IoSliceMut::new(&mut byte)], RecvFlags::CMSG_CLOEXEC);
    recvmsg(stream, &mut parts, &mut control, flags)?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut passed) => passed.next(),
        _ => None,
    });
    match (byte, descriptor) {
        ([protocol::DESCRIPTOR], Some(descriptor)) => Ok(Some(descriptor)),
        ([protocol::END], None) => Ok(None),
        _ => Err(io::Error::other("the list of sockets is incomplete")),
    }
}

/// Duplicates the listening sockets of a gateway that cannot send them (`pidfd_getfd(2)`).
fn copy_sockets(pid: i32, admin: SocketAddr) -> Result<Predecessor, TakeOverError> {
    let failed = |source| TakeOverError::Copy { pid, source };
    let (process, sockets) = listening_sockets(pid).map_err(failed)?;
    // The process is going to get a signal, so it must be the right one.
    if !sockets.iter().any(|it| local_address(it) == Some(admin)) {
        return Err(TakeOverError::OtherProcess { pid, admin });
    }
    Ok(Predecessor {
        index: 0,
        descriptors: sockets.into_iter().map(OwnedFd::from).collect(),
        link: PredecessorLink::Process(process),
    })
}

/// Returns a pidfd of a process, and duplicates of its listening TCP sockets.
fn listening_sockets(pid: i32) -> io::Result<(OwnedFd, Vec<Socket>)> {
    let id = Pid::from_raw(pid).ok_or(ErrorKind::InvalidInput)?;
    let process = pidfd_open(id, PidfdFlags::empty())?;
    let mut sockets = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        let Ok(number) = entry?.file_name().to_string_lossy().parse() else {
            continue;
        };
        let socket = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Ok(descriptor) => Socket::from(descriptor),
            // A connection has closed since the directory was read.
            Err(rustix::io::Errno::BADF) => continue,
            Err(error) => return Err(error.into()),
        };
        if socket.is_listener().unwrap_or(false) && local_address(&socket).is_some() {
            sockets.push(socket);
        }
    }
    Ok((process, sockets))
}
