//! Chooses the source ports of outgoing TCP connections, so that short ones do not exhaust them.
//!
//! The side that closes first keeps its port in TIME_WAIT for 60 s, and the kernel does not give
//! that port to another connection to the same destination. A proxy would run out before its
//! clients do: it shares the ports with the application, and one address stands for many clients.
//!
//! A socket that is bound to a port may replace a connection in TIME_WAIT, if that used TCP
//! timestamps, which keep old segments out (RFC 7323 §5). So the proxy binds a fixed share of the
//! ephemeral ports in turn, and leaves the rest to the application. Peers see the usual addresses
//! and closes, and ports that firewalls already allow.

use rand::seq::SliceRandom;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::{TcpSocket, TcpStream};

/// The kernel's ephemeral port range, for UDP and TCP over IPv4 and IPv6.
const EPHEMERAL_RANGE_FILE: &str = "/proc/sys/net/ipv4/ip_local_port_range";
/// The ports in that range that are set aside for servers.
const RESERVED_PORTS_FILE: &str = "/proc/sys/net/ipv4/ip_local_reserved_ports";
/// The proxy binds one in this many ephemeral ports. The kernel gives a bound port to no other
/// program, whatever its destination, so the share must be small.
const SHARE: usize = 16;
/// Ports to try before the kernel chooses. If half are in use, one connection in 65,536 finds none.
const ATTEMPTS: usize = 16;

/// The proxy's share, shuffled so that the next port is hard to guess (RFC 6056).
static PORTS: LazyLock<Vec<u16>> = LazyLock::new(|| {
    let Some(ephemeral) = ephemeral_ports() else {
        return Vec::new();
    };
    let reserved = std::fs::read_to_string(RESERVED_PORTS_FILE).unwrap_or_default();
    let mut ports = share_of(ephemeral, &reserved);
    ports.shuffle(&mut rand::rng());
    ports
});
/// The number of ports that have been tried, which selects the next one.
static TURN: AtomicUsize = AtomicUsize::new(0);

/// Returns the kernel's range of ephemeral ports, unless `/proc` hides it.
pub(crate) fn ephemeral_ports() -> Option<RangeInclusive<u16>> {
    let text = std::fs::read_to_string(EPHEMERAL_RANGE_FILE).ok()?;
    let mut bounds = text.split_whitespace().map(str::parse::<u16>);
    Some(bounds.next()?.ok()?..=bounds.next()?.ok()?)
}

/// Returns the highest ephemeral ports that are not in `reserved`, a list such as `80,9000-9010`.
/// The kernel prefers the lower half for servers that ask for any port.
fn share_of(ephemeral: RangeInclusive<u16>, reserved: &str) -> Vec<u16> {
    let parse = |entry: &str| {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
    };
    let reserved: Vec<_> = reserved.trim().split(',').filter_map(parse).collect();
    let is_usable = |port: &u16| !reserved.iter().any(|range| range.contains(port));
    let mut ports: Vec<u16> = ephemeral.rev().filter(is_usable).collect();
    ports.truncate(ports.len() / SHARE);
    ports.shrink_to_fit();
    ports
}

/// Connects to `destination`, from `source` or else from the address that the kernel chooses.
/// `configure` sets the options that must precede the handshake. The caller applies the timeout.
pub(super) async fn connect(
    source: Option<IpAddr>,
    destination: SocketAddr,
    configure: impl Fn(&TcpSocket) -> io::Result<()>,
) -> io::Result<TcpStream> {
    let mut attempts = 0..ATTEMPTS;
    // On loopback, the kernel reuses ports by itself.
    let needs_port = source.is_some() || !destination.ip().is_loopback();
    loop {
        let socket = super::socket_for(destination.ip())?;
        // Sockets share a port only if all have this option, including those in TIME_WAIT.
        socket.set_reuseaddr(true)?;
        configure(&socket)?;
        let is_bound = needs_port && attempts.any(|_| bind_next(&socket, source, destination));
        if !is_bound && let Some(source) = source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        match socket.connect(destination).await {
            // The port has a connection to this destination, which is open or lacked timestamps.
            Err(error) if is_bound && error.kind() == io::ErrorKind::AddrNotAvailable => {}
            result => return result,
        }
    }
}

/// Binds the port whose turn it is. Returns false if another program uses it.
fn bind_next(socket: &TcpSocket, source: Option<IpAddr>, destination: SocketAddr) -> bool {
    let Some(index) = TURN
        .fetch_add(1, Ordering::Relaxed)
        .checked_rem(PORTS.len())
    else {
        return false;
    };
    let port = PORTS[index];
    let any = match destination {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let local = SocketAddr::new(source.unwrap_or(any), port);
    // From the port of a local destination that is down, the socket would connect to itself.
    port != destination.port() && socket.bind(local).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::net::TcpListener;

    #[test]
    fn the_share_is_the_highest_sixteenth_without_reserved_ports() {
        assert_eq!(share_of(32_768..=60_999, "\n").len(), 1_764);
        assert_eq!(share_of(100..=147, "\n"), [147, 146, 145]);
        assert_eq!(share_of(100..=151, "80,147-149,151\n"), [150, 146, 145]);
        assert!(share_of(100..=110, "\n").is_empty());
    }

    #[tokio::test]
    async fn a_port_with_an_open_connection_is_skipped() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let open = async || {
            connect(Some(server.ip()), server, |_| Ok(()))
                .await
                .unwrap()
        };
        let first = open().await;
        let taken = first.local_addr().unwrap().port();
        let turn = PORTS.iter().position(|port| *port == taken).unwrap();
        TURN.store(turn, Ordering::Relaxed);
        let second = open().await.local_addr().unwrap().port();
        assert!(second != taken && PORTS.contains(&second), "{second}");
    }
}
