//! A proxy's listening sockets: those it inherited, and duplicates of those it uses.

use crate::util::net::{self, TransparentSockets};
use socket2::{Socket, Type};
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use tokio::net::{TcpListener, UdpSocket};
use tracing::info;

/// The clients of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortScope {
    /// A port of the Gateway, or a sidecar's outbound or DNS port. Its clients have no alternative,
    /// so it stays open across a restart, and across a takeover.
    Public,
    /// Any other port. It stays open only across a takeover: while no process runs, a health check
    /// should fail at once, and a peer should try another endpoint.
    Internal,
}

#[derive(Debug, Default)]
pub(super) struct SocketTable {
    /// Inherited sockets that no worker uses. Their clients wait.
    unclaimed: Vec<Socket>,
    claimed: Vec<(Socket, PortScope)>,
    pub(super) transparent: TransparentSockets,
}

impl SocketTable {
    pub(super) fn inherit(&mut self, socket: Socket) {
        // The previous process may just have closed the port.
        if socket.is_listener().unwrap_or(false) || has_type(&socket, Type::DGRAM) {
            self.unclaimed.push(socket);
        }
    }

    pub(super) fn has_unclaimed(&self, address: SocketAddr, kind: Type) -> bool {
        self.unclaimed.iter().any(|it| is_bound(it, address, kind))
    }

    /// Lets a further worker share a socket of an address. A new socket would get its part of the
    /// connections at once, although nothing accepts them during a standby.
    pub(super) fn share(&mut self, address: SocketAddr) -> io::Result<()> {
        let mut claimed = self.claimed.iter().map(|(socket, _)| socket);
        if !self.has_unclaimed(address, Type::STREAM)
            && let Some(socket) = claimed.find(|it| is_bound(it, address, Type::STREAM))
        {
            self.unclaimed.push(socket.try_clone()?);
        }
        Ok(())
    }

    /// Claims a worker's share of the inherited sockets of an address, or else binds a new one.
    pub(super) fn listen(
        &mut self,
        address: SocketAddr,
        workers: usize,
        scope: PortScope,
    ) -> io::Result<Vec<TcpListener>> {
        let is_match = |socket: &Socket| is_bound(socket, address, Type::STREAM);
        let inherited = self.unclaimed.iter().filter(|it| is_match(it)).count();
        // The kernel queues connections on every socket, so the first worker takes the surplus.
        let share = (inherited + 1).saturating_sub(workers).max(1);
        let sockets = self.unclaimed.extract_if(.., |it| is_match(it)).take(share);
        let mut listeners = Vec::new();
        for socket in sockets {
            if workers > 1 {
                // The previous process may have had only one worker.
                socket.set_reuse_port(true)?;
            }
            listeners.push(TcpListener::from_std(socket.into())?);
        }
        if listeners.is_empty() {
            let transparent = self.transparent.listen(address, workers > 1);
            listeners.push(transparent.unwrap_or_else(|| net::listen(address, workers > 1))?);
        }
        for listener in &listeners {
            let duplicate = listener.as_fd().try_clone_to_owned()?;
            self.claimed.push((duplicate.into(), scope));
        }
        Ok(listeners)
    }

    /// Claims the inherited UDP socket of an address, or else binds a new one.
    pub(super) fn bind_udp(&mut self, address: SocketAddr) -> io::Result<UdpSocket> {
        let is_match = |socket: &mut Socket| is_bound(socket, address, Type::DGRAM);
        let socket = match self.unclaimed.extract_if(.., is_match).next() {
            Some(socket) => UdpSocket::from_std(socket.into())?,
            None => bind_udp(address)?,
        };
        let duplicate = socket.as_fd().try_clone_to_owned()?;
        self.claimed.push((duplicate.into(), PortScope::Public));
        Ok(socket)
    }

    /// Gives up a listener. Unless `may_close`, it stays open for the predecessor.
    pub(super) fn release(&mut self, listener: &TcpListener, may_close: bool) {
        let released = inode(listener);
        let is_released = |(socket, _): &mut (Socket, PortScope)| inode(socket) == released;
        for (socket, _) in self.claimed.extract_if(.., is_released) {
            if may_close {
                close_everywhere(&socket);
            } else {
                self.unclaimed.push(socket);
            }
        }
    }

    /// Closes the inherited sockets that prevent binding `address`, as 0.0.0.0 does for 127.0.0.1.
    pub(super) fn close_conflicting(&mut self, address: SocketAddr, kind: Type) {
        let conflicts = |other: SocketAddr| {
            (other.port(), other.is_ipv4()) == (address.port(), address.is_ipv4())
                && other.ip().is_unspecified() != address.ip().is_unspecified()
        };
        let is_conflicting = |socket: &mut Socket| {
            has_type(socket, kind) && local_address(socket).is_some_and(conflicts)
        };
        let conflicting = self.unclaimed.extract_if(.., is_conflicting);
        conflicting.for_each(|socket| close_everywhere(&socket));
    }

    pub(super) fn close_unclaimed(&mut self) {
        self.transparent = TransparentSockets::default();
        for socket in self.unclaimed.drain(..) {
            if let Some(address) = local_address(&socket) {
                info!(%address, "closing an inherited socket that is not in use");
            }
            close_everywhere(&socket);
        }
    }

    pub(super) fn public(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let claimed = self.claimed.iter();
        let public = claimed.filter(|(_, scope)| *scope == PortScope::Public);
        public.map(|(socket, _)| socket.as_fd())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let claimed = self.claimed.iter().map(|(socket, _)| socket);
        claimed.chain(&self.unclaimed).map(AsFd::as_fd)
    }
}

/// Stops listening, although systemd or another process has a descriptor of the socket too.
fn close_everywhere(socket: &Socket) {
    // This fails only for UDP, which it shuts down all the same, or if another process has done it.
    socket.shutdown(Shutdown::Both).ok();
}

pub(super) fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

fn is_bound(socket: &Socket, address: SocketAddr, kind: Type) -> bool {
    local_address(socket) == Some(address) && has_type(socket, kind)
}

fn has_type(socket: &Socket, kind: Type) -> bool {
    socket.r#type().is_ok_and(|it| it == kind)
}

pub(super) fn local_address(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

/// Returns the number that all descriptors of a socket have in common.
fn inode(socket: impl AsFd) -> Option<u64> {
    rustix::fs::fstat(socket).ok().map(|status| status.st_ino)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::TcpStream;

    /// Returns a table that inherits `count` sockets, the predecessor's listeners and the address.
    fn inherit(count: usize) -> (SocketTable, Vec<TcpListener>, SocketAddr) {
        let first = net::listen("127.0.0.1:0".parse().unwrap(), count > 1).unwrap();
        let address = first.local_addr().unwrap();
        let mut previous = vec![first];
        previous.resize_with(count, || net::listen(address, true).unwrap());
        let mut table = SocketTable::default();
        for listener in &previous {
            table.inherit(listener.as_fd().try_clone_to_owned().unwrap().into());
        }
        (table, previous, address)
    }

    #[tokio::test]
    async fn every_inherited_socket_gets_a_worker_and_every_worker_a_socket() {
        for (before, shares) in [(1, &[1, 1, 1][..]), (2, &[1, 1]), (4, &[3, 1]), (3, &[3])] {
            let (mut table, _previous, address) = inherit(before);
            for share in shares {
                let listeners = table.listen(address, shares.len(), PortScope::Public);
                assert_eq!(listeners.unwrap().len(), *share, "{before} to {shares:?}");
            }
            assert!(table.unclaimed.is_empty(), "{before} to {shares:?}");
        }
    }

    #[tokio::test]
    async fn released_port_closes_for_all_holders_but_not_during_standby() {
        let (mut table, _previous, address) = inherit(1);
        for may_close in [false, true] {
            let listeners = table.listen(address, 1, PortScope::Public).unwrap();
            table.release(&listeners[0], may_close);
            assert_eq!(TcpStream::connect(address).is_err(), may_close);
        }
        assert_eq!(table.all().count(), 0);
    }

    #[tokio::test]
    async fn only_an_overlapping_address_conflicts() {
        for (ip, conflicts) in [("127.0.0.1", false), ("::", false), ("0.0.0.0", true)] {
            let (mut table, _previous, address) = inherit(1);
            let other = SocketAddr::new(ip.parse().unwrap(), address.port());
            table.close_conflicting(other, Type::STREAM);
            assert_eq!(TcpStream::connect(address).is_err(), conflicts, "{ip}");
        }
    }
}
