//! The new proxy's side of a takeover.

use super::{SOCKET_NAME, protocol};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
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
        "{admin} (listen.admin) is in use, but no proxy answers on {path}; check that dataDir has not changed"
    )]
    Silent {
        /// The socket's path.
        path: PathBuf,
        /// The admin address of this proxy.
        admin: SocketAddr,
    },
}

/// The running proxy that this process will replace. If this is dropped, it keeps serving.
#[derive(Debug)]
pub struct Predecessor {
    /// The mesh index of its config.
    pub index: u64,
    descriptors: Vec<OwnedFd>,
    stream: UnixStream,
}

impl Predecessor {
    /// Gets the descriptors of the proxy that has this data directory and admin address. Returns
    /// `None` if no proxy runs.
    pub fn connect(directory: &Path, admin: SocketAddr) -> Result<Option<Self>, TakeOverError> {
        let path = directory.join(SOCKET_NAME);
        let is_absent = |error: &io::Error| {
            use ErrorKind::{ConnectionRefused, InvalidInput, NotFound};
            // `InvalidInput` means that the path is too long for any socket.
            matches!(error.kind(), NotFound | ConnectionRefused | InvalidInput)
        };
        match UnixStream::connect(&path) {
            Err(error) if is_absent(&error) => {
                if TcpListener::bind(admin).is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
                    return Err(TakeOverError::Silent { path, admin });
                }
                info!("found no proxy to take over from; starting normally");
                Ok(None)
            }
            connected => {
                let received = connected.and_then(receive).map(Some);
                received.map_err(|source| TakeOverError::Exchange { path, source })
            }
        }
    }

    pub(super) fn take_descriptors(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.descriptors)
    }

    /// Makes the predecessor drain its connections and exit.
    pub fn replace(mut self) {
        match self.stream.write_all(&[protocol::ACTIVE]) {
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
        stream,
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
