//! Transparent sockets (`IP_TRANSPARENT`): a host's mesh listeners, to which TPROXY assigns the
//! connections of application ports, and connections to the application from the caller's address.
//!
//! The application's replies to the latter return to the proxy only if
//! `maille-init --preserve-source` has run. Its rules recognize these connections by the proxy's
//! user and the non-local source, so the proxy sets no socket mark.

use parking_lot::Mutex;
use rustix::thread::{CapabilitySet, capabilities, clear_ambient_capability_set, set_capabilities};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use tokio::net::{TcpListener, TcpStream};

/// Raises `CAP_NET_RAW`, which `IP_TRANSPARENT` requires, from permitted to effective.
///
/// Capabilities belong to a thread, so call this before any other thread starts.
pub fn acquire_capability() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    if !sets.permitted.contains(CapabilitySet::NET_RAW) {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "clientAddress.preservePorts requires the capability CAP_NET_RAW; in a container, add \
             NET_RAW to securityContext.capabilities.add; with systemd, set \
             AmbientCapabilities=CAP_NET_RAW and CapabilityBoundingSet=CAP_NET_RAW",
        ));
    }
    sets.effective |= CapabilitySet::NET_RAW;
    set_capabilities(None, sets)?;
    // The commands of exec health checks must not inherit the capability.
    Ok(clear_ambient_capability_set()?)
}

/// Gives up `CAP_NET_RAW`, if the process has it. Call this before any other thread starts.
pub fn drop_capability() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    if sets.permitted.contains(CapabilitySet::NET_RAW) {
        for set in [
            &mut sets.effective,
            &mut sets.permitted,
            &mut sets.inheritable,
        ] {
            set.remove(CapabilitySet::NET_RAW);
        }
        set_capabilities(None, sets)?;
    }
    Ok(())
}

/// Unbound transparent sockets for listeners, created while the process has `CAP_NET_RAW`.
#[derive(Debug, Default)]
pub struct TransparentSockets(Mutex<Vec<(SocketAddr, Socket)>>);

impl TransparentSockets {
    /// Creates `count` sockets for each address, or none without the capability.
    pub fn create(addresses: impl Iterator<Item = SocketAddr>, count: usize) -> Self {
        // A transparent socket can bind another host's address, which must remain an error.
        let is_local = |it: &SocketAddr| it.port() != 0 && UdpSocket::bind((it.ip(), 0)).is_ok();
        let create = |address| {
            let domain = Domain::for_address(address);
            let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP)).ok()?;
            set_transparent(&socket, address.ip()).ok()?;
            Some((address, socket))
        };
        let addresses = addresses.filter(is_local);
        let each = addresses.flat_map(|address| std::iter::repeat_n(address, count));
        Self(Mutex::new(each.filter_map(create).collect()))
    }

    /// Like [`super::listen`], but returns `None` if there is no socket for this address.
    pub fn listen(&self, address: SocketAddr, reuse_port: bool) -> Option<io::Result<TcpListener>> {
        let mut sockets = self.0.lock();
        let index = sockets.iter().position(|(it, _)| *it == address)?;
        let (_, socket) = sockets.swap_remove(index);
        Some(super::listen_on(socket, address, reuse_port))
    }
}

/// Returns whether a transparent listener accepted the connection.
pub fn is_transparent(stream: &TcpStream) -> bool {
    // Both families share this flag.
    SockRef::from(stream).ip_transparent_v4().unwrap_or(false)
}

fn set_transparent(socket: &Socket, address: IpAddr) -> io::Result<()> {
    if address.is_ipv4() {
        socket.set_ip_transparent_v4(true)
    } else {
        socket.set_ip_transparent_v6(true)
    }
}

/// Connects to `destination` from an ephemeral port of `source`, which need not be a local address.
///
/// Both addresses must be of one family. The caller applies the timeout.
pub(crate) async fn connect_from(source: IpAddr, destination: SocketAddr) -> io::Result<TcpStream> {
    let source = source.to_canonical();
    if source.is_ipv4() != destination.is_ipv4() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("cannot connect from {source} to {destination}: the address families differ"),
        ));
    }
    let connecting = super::source_ports::connect(Some(source), destination, move |socket| {
        super::buffers::limit_receive_buffer(socket, destination.ip());
        set_transparent(&SockRef::from(socket), source)
    });
    connecting.await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::skip_unless_root;
    use tokio::net::TcpSocket;

    fn bind(source: IpAddr) -> io::Result<TcpSocket> {
        let socket = super::super::socket_for(source)?;
        set_transparent(&SockRef::from(&socket), source)?;
        socket.bind(SocketAddr::new(source, 0))?;
        Ok(socket)
    }

    #[test]
    fn a_permitted_capability_is_enough_to_bind_a_foreign_address() {
        if skip_unless_root() {
            return;
        }
        let restrict = |permitted| {
            let mut sets = capabilities(None).unwrap();
            (sets.permitted, sets.effective) = (permitted, CapabilitySet::empty());
            set_capabilities(None, sets).unwrap();
        };
        let test = move || {
            for source in ["192.0.2.7", "2001:db8::7"] {
                let source: IpAddr = source.parse().unwrap();
                restrict(CapabilitySet::NET_RAW);
                let denied = bind(source).unwrap_err();
                assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied);
                acquire_capability().unwrap();
                assert_eq!(bind(source).unwrap().local_addr().unwrap().ip(), source);
            }
            restrict(CapabilitySet::empty());
            let error = acquire_capability().unwrap_err().to_string();
            assert!(error.contains("AmbientCapabilities=CAP_NET_RAW"), "{error}");
        };
        // The capabilities are dropped only for this thread.
        std::thread::spawn(test).join().unwrap();
    }

    #[tokio::test]
    async fn the_server_sees_the_given_source() {
        if skip_unless_root() {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for source in ["127.0.0.9", "::ffff:127.0.0.9"] {
            let connecting = connect_from(source.parse().unwrap(), listener.local_addr().unwrap());
            let _stream = connecting.await.unwrap();
            let (_, peer) = listener.accept().await.unwrap();
            assert_eq!(peer.ip().to_string(), "127.0.0.9");
        }
    }

    #[tokio::test]
    async fn mixed_families_are_rejected() {
        let connecting = connect_from("::1".parse().unwrap(), "127.0.0.1:1".parse().unwrap());
        let error = connecting.await.unwrap_err().to_string();
        assert!(error.contains("the address families differ"), "{error}");
    }
}
