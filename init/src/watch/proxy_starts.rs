//! The notices of proxies that have started.
//!
//! A proxy that has started has accepted its configuration file, so the file's ports take effect
//! then, and not at each edit. Any user can send a notice, which only makes the watcher read that
//! file.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use xds_api::redirection::STARTED_SOCKET;

/// The notices that one pass receives, so that a flood cannot stall it. A shared sidecar sends one
/// for each of its workloads.
const MAX_NOTICES: usize = 64;

/// The socket that receives the notices.
#[derive(Debug)]
pub(super) struct ProxyStarts(UnixDatagram);

impl ProxyStarts {
    pub(super) fn listen() -> io::Result<Self> {
        let name = STARTED_SOCKET.trim_start_matches('\0');
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
        socket.set_nonblocking(true)?;
        Ok(Self(socket))
    }

    /// Returns whether a proxy has started since the last call.
    pub(super) fn take(&self) -> bool {
        let notices = (0..MAX_NOTICES).map_while(|_| self.0.recv(&mut [0]).ok());
        notices.count() > 0
    }
}
