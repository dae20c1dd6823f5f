//! Socket lookups with `sock_diag(7)`: the UID at the other end of a local connection, the
//! listeners, and the retransmissions, unacknowledged bytes and round-trip time of a connection.

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::netlink::{SOCK_DIAG, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with,
};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;
const IPPROTO_TCP: u8 = 6;
/// The states of a just-accepted connection's client: ESTABLISHED, SYN_SENT, FIN_WAIT1 and
/// FIN_WAIT2.
const CLIENT_STATES: u32 = 1 << 1 | 1 << 2 | 1 << 4 | 1 << 5;
const LISTEN_STATE: u32 = 1 << 10;
/// The size of `struct nlmsghdr`.
const HEADER_LEN: usize = 16;
/// The size of `struct inet_diag_msg`.
const DIAG_MSG_LEN: usize = 72;
/// The attribute that contains `struct tcp_info`.
const INET_DIAG_INFO: u16 = 2;
/// The offset of `tcpi_min_rtt` in that struct.
const MIN_RTT_OFFSET: usize = 148;
/// The most that the kernel returns in one read.
const RECV_BUFFER: usize = 32 * 1024;

/// The user that opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketOwner {
    /// The UID, and the local address of its socket.
    User(u32, SocketAddr),
    /// The socket was closed, so the kernel no longer knows its owner.
    Closed,
    /// There is no such local socket, or the candidates belong to several users.
    Unknown,
}

/// A `sock_diag` client, shared by the whole process.
#[derive(Debug)]
pub struct SockDiag {
    netlink: Mutex<NetlinkSocket>,
}

#[derive(Debug)]
struct NetlinkSocket {
    socket: OwnedFd,
    sequence: u32,
}

/// The sockets that a request asks for.
#[derive(Debug, Clone, Copy)]
enum Query {
    /// One connection, with its `tcp_info`.
    One,
    /// All sockets in a mask of states.
    All { states: u32 },
}

/// A socket as the kernel reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SocketInfo {
    local: SocketAddr,
    remote: SocketAddr,
    uid: u32,
    /// 0 if no process holds the socket, in which case `uid` is meaningless.
    inode: u32,
    /// The retransmissions or TCP probes since the peer's last acknowledgement.
    retransmissions: u8,
    unacknowledged_bytes: u32,
    min_round_trip: Option<Duration>,
}

impl SockDiag {
    /// Opens the netlink socket and runs a test query. Fails if the kernel does not support it.
    pub fn new() -> io::Result<Self> {
        let diag = Self {
            netlink: Mutex::new(NetlinkSocket {
                socket: open()?,
                sequence: 0,
            }),
        };
        let unused = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 1);
        diag.owner(unused, unused)?;
        Ok(diag)
    }

    /// Returns the owner of the socket with exactly these addresses.
    pub fn owner(&self, local: SocketAddr, remote: SocketAddr) -> io::Result<SocketOwner> {
        let mut netlink = self.netlink.lock();
        let found = netlink.query(canonical(local), canonical(remote))?;
        Ok(match found {
            Some(info) if info.inode == 0 => SocketOwner::Closed,
            Some(info) => SocketOwner::User(info.uid, info.local),
            None => SocketOwner::Unknown,
        })
    }

    /// Returns the owner of a redirected connection from `local` whose original destination is
    /// `remote`.
    ///
    /// Two sockets with the same port but different destinations would reach the listener with
    /// identical addresses, so the kernel changes the source port of the second (implicit source
    /// NAT). In that case, all sockets connected to `remote` are candidates, except those for which
    /// `is_accepted` returns true.
    pub fn redirected_owner(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
        is_accepted: impl Fn(SocketAddr) -> bool,
    ) -> io::Result<SocketOwner> {
        let (local, remote) = (canonical(local), canonical(remote));
        match self.owner(local, remote)? {
            SocketOwner::Unknown => {}
            known => return Ok(known),
        }
        // An IPv6 socket may carry IPv4.
        let families: &[AddressFamily] = match local {
            SocketAddr::V4(_) => &[AddressFamily::INET, AddressFamily::INET6],
            SocketAddr::V6(_) => &[AddressFamily::INET6],
        };
        let mut candidates = Vec::new();
        for family in families {
            candidates.extend(dump(*family, CLIENT_STATES, remote.port())?);
        }
        candidates.retain(|info| info.remote == remote);
        candidates.retain(|info| {
            info.inode != 0 && info.local.ip() == local.ip() && !is_accepted(info.local)
        });
        let users: BTreeSet<u32> = candidates.iter().map(|info| info.uid).collect();
        match (candidates.first(), users.len()) {
            (Some(info), 1) => Ok(SocketOwner::User(info.uid, info.local)),
            _ => Ok(SocketOwner::Unknown),
        }
    }
}

/// Returns how often the kernel has sent a segment again without any acknowledgement. Fails if the
/// kernel does not support the query, or has no such connection.
pub fn retransmissions(local: SocketAddr, remote: SocketAddr) -> io::Result<u8> {
    Ok(look_up(local, remote)?.retransmissions)
}

/// Returns how many written bytes the peer has not acknowledged. Fails like [`retransmissions`].
pub fn unacknowledged_bytes(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    Ok(look_up(local, remote)?.unacknowledged_bytes)
}

/// Returns a connection's lowest round-trip time, if the kernel reports it. Unlike the duration of
/// a handshake, it does not grow with the load of either process.
pub fn min_round_trip(local: SocketAddr, remote: SocketAddr) -> Option<Duration> {
    look_up(local, remote).ok()?.min_round_trip
}

/// Returns the addresses on which any process listens for TCP connections.
pub fn listen_addresses() -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        let listeners = dump(family, LISTEN_STATE, 0)?;
        addresses.extend(listeners.iter().map(|info| canonical(info.local)));
    }
    Ok(addresses)
}

fn look_up(local: SocketAddr, remote: SocketAddr) -> io::Result<SocketInfo> {
    let mut netlink = NetlinkSocket {
        socket: open()?,
        sequence: 0,
    };
    let found = netlink.query(canonical(local), canonical(remote))?;
    Ok(found.ok_or(io::ErrorKind::NotFound)?)
}

/// Returns whether `uid` is the process's own user or root, which can read the key from memory
/// anyway.
pub fn is_trusted_uid(uid: u32, own_uid: u32) -> bool {
    uid == own_uid || uid == 0
}

impl NetlinkSocket {
    /// Looks up one socket. The kernel responds during the send, so this never blocks.
    fn query(&mut self, local: SocketAddr, remote: SocketAddr) -> io::Result<Option<SocketInfo>> {
        self.sequence = self.sequence.wrapping_add(1);
        let request = encode_request(family(remote), Query::One, self.sequence, local, remote);
        send(&self.socket, &request)?;
        let mut buffer = [0; 2_048];
        loop {
            let (_, length) = recv(&self.socket, &mut buffer, RecvFlags::DONTWAIT)?;
            for (kind, sequence, body) in messages(&buffer[..length]) {
                // A stale response to an interrupted query.
                if sequence != self.sequence {
                    continue;
                }
                match kind {
                    SOCK_DIAG_BY_FAMILY => {
                        // If there is no exact match, the kernel returns a socket that listens on
                        // `local`.
                        return Ok(parse_socket(body).filter(|info| info.remote == remote));
                    }
                    NLMSG_ERROR => return parse_error(body).map(|()| None),
                    _ => {}
                }
            }
        }
    }
}

/// Lists a family's sockets with these states and this remote port. For states other than LISTEN,
/// this scans the kernel's table of connections, so use it rarely.
fn dump(family: AddressFamily, states: u32, remote_port: u16) -> io::Result<Vec<SocketInfo>> {
    // Use a separate socket, so that a partly read dump cannot affect another query.
    let socket = open()?;
    let wildcard = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
    let target = SocketAddr::new(wildcard.ip(), remote_port);
    let request = encode_request(family, Query::All { states }, 1, wildcard, target);
    send(&socket, &request)?;
    let mut found = Vec::new();
    let mut buffer = vec![0; RECV_BUFFER];
    loop {
        let (_, length) = recv(&socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
        for (kind, _, body) in messages(&buffer[..length]) {
            match kind {
                SOCK_DIAG_BY_FAMILY => found.extend(parse_socket(body)),
                NLMSG_DONE => return Ok(found),
                NLMSG_ERROR => return parse_error(body).map(|()| found),
                _ => {}
            }
        }
    }
}

fn open() -> io::Result<OwnedFd> {
    let (kind, flags) = (SocketType::DGRAM, SocketFlags::CLOEXEC);
    socket_with(AddressFamily::NETLINK, kind, flags, Some(SOCK_DIAG)).map_err(io::Error::from)
}

fn send(socket: &OwnedFd, request: &[u8]) -> io::Result<()> {
    let kernel = SocketAddrNetlink::new(0, 0);
    sendto(socket, request, SendFlags::empty(), &kernel)?;
    Ok(())
}

fn family(address: SocketAddr) -> AddressFamily {
    match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    }
}

/// Converts an IPv4-mapped address to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Encodes `struct nlmsghdr`, followed by `struct inet_diag_req_v2`.
fn encode_request(
    family: AddressFamily,
    query: Query,
    sequence: u32,
    local: SocketAddr,
    remote: SocketAddr,
) -> Vec<u8> {
    let mut body = Vec::with_capacity(HEADER_LEN + 56);
    let (flags, states, extensions) = match query {
        Query::One => (NLM_F_REQUEST, CLIENT_STATES, 1 << (INET_DIAG_INFO - 1)),
        Query::All { states } => (NLM_F_REQUEST | NLM_F_DUMP, states, 0),
    };
    // Address family numbers are below 256.
    body.extend([family.as_raw().to_le_bytes()[0], IPPROTO_TCP, extensions, 0]);
    body.extend(states.to_ne_bytes());
    body.extend(local.port().to_be_bytes());
    body.extend(remote.port().to_be_bytes());
    body.extend(address_bytes(local.ip()));
    body.extend(address_bytes(remote.ip()));
    // Any interface, and no cookie.
    body.extend(0_u32.to_ne_bytes());
    body.extend([0xff; 8]);
    let length = u32::try_from(HEADER_LEN + body.len()).unwrap_or_default();
    let mut message = Vec::with_capacity(HEADER_LEN + body.len());
    message.extend(length.to_ne_bytes());
    message.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message.extend(flags.to_ne_bytes());
    message.extend(sequence.to_ne_bytes());
    message.extend(0_u32.to_ne_bytes());
    message.extend(body);
    message
}

fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(v4) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&v4.octets());
            bytes
        }
        IpAddr::V6(v6) => v6.octets(),
    }
}

/// Iterates over the type, sequence number and body of each message in a response.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, u32, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::try_from(u32_at(bytes, 0)?).ok()?;
        let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
        let sequence = u32_at(bytes, 8)?;
        let body = bytes.get(HEADER_LEN..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, sequence, body))
    })
}

/// Decodes the negated errno of an error message. A missing socket is not an error.
fn parse_error(body: &[u8]) -> io::Result<()> {
    let errno = u32_at(body, 0).map_or(0, u32::cast_signed);
    match Errno::from_raw_os_error(errno.saturating_neg()) {
        Errno::NOENT => Ok(()),
        error => Err(error.into()),
    }
}

/// Finds the lowest round-trip time in a socket's attributes.
fn parse_min_round_trip(mut attributes: &[u8]) -> Option<Duration> {
    loop {
        let [a, b, c, d] = *attributes.first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == INET_DIAG_INFO {
            // The maximum means that there is no sample yet.
            let micros = u32_at(value, MIN_RTT_OFFSET).filter(|it| *it != u32::MAX)?;
            return Some(Duration::from_micros(micros.into()));
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Parses `struct inet_diag_msg` and its attributes.
fn parse_socket(body: &[u8]) -> Option<SocketInfo> {
    let (body, attributes) = body.split_at_checked(DIAG_MSG_LEN)?;
    let port = |at: usize| Some(u16::from_be_bytes(body.get(at..at + 2)?.try_into().ok()?));
    let address = |at: usize| {
        let bytes: [u8; 16] = body.get(at..at + 16)?.try_into().ok()?;
        let [a, b, c, d, ..] = bytes;
        Some(if u16::from(body[0]) == AddressFamily::INET.as_raw() {
            IpAddr::V4(Ipv4Addr::new(a, b, c, d))
        } else {
            Ipv6Addr::from(bytes).to_canonical()
        })
    };
    Some(SocketInfo {
        local: SocketAddr::new(address(8)?, port(4)?),
        remote: SocketAddr::new(address(24)?, port(6)?),
        min_round_trip: parse_min_round_trip(attributes),
        uid: u32_at(body, 64)?,
        inode: u32_at(body, 68)?,
        retransmissions: body[3],
        unacknowledged_bytes: u32_at(body, 60)?,
    })
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::{TcpListener, TcpStream};

    fn current_uid() -> u32 {
        rustix::process::geteuid().as_raw()
    }

    /// Returns the client and server ends of a connection.
    fn pair(listen: &str, host: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(listen).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((host, port)).unwrap();
        (client, listener.accept().unwrap().0)
    }

    fn addresses(client: &TcpStream) -> (SocketAddr, SocketAddr) {
        (client.local_addr().unwrap(), client.peer_addr().unwrap())
    }

    #[test]
    fn only_the_own_user_and_root_are_trusted() {
        let found = [0, 1000, 1001].map(|uid| is_trusted_uid(uid, 1000));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn connection_is_owned_by_its_user() {
        let diag = SockDiag::new().unwrap();
        for (listen, host) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1")] {
            let (client, _server) = pair(listen, host);
            let (local, remote) = addresses(&client);
            let expected = SocketOwner::User(current_uid(), local);
            assert_eq!(diag.owner(local, remote).unwrap(), expected, "{host}");
        }
    }

    #[test]
    fn ipv4_connection_of_an_ipv6_socket_is_found() {
        let diag = SockDiag::new().unwrap();
        let (client, server) = pair("127.0.0.1:0", "::ffff:127.0.0.1");
        let (local, remote) = (server.peer_addr().unwrap(), server.local_addr().unwrap());
        let expected = SocketOwner::User(current_uid(), local);
        assert_eq!(diag.owner(local, remote).unwrap(), expected);
        let wrong = SocketAddr::new(local.ip(), 1);
        let found = diag.redirected_owner(wrong, remote, |_| false).unwrap();
        assert_eq!(found, expected);
        drop(client);
    }

    #[test]
    fn closed_socket_has_no_owner() {
        let diag = SockDiag::new().unwrap();
        let (client, server) = pair("127.0.0.1:0", "127.0.0.1");
        let (local, remote) = addresses(&client);
        drop(client);
        assert_eq!(diag.owner(local, remote).unwrap(), SocketOwner::Closed);
        drop(server);
    }

    #[test]
    fn listening_socket_is_not_mistaken_for_a_client() {
        let diag = SockDiag::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let unused = SocketAddr::new(address.ip(), 1);
        assert_eq!(diag.owner(address, unused).unwrap(), SocketOwner::Unknown);
    }

    #[test]
    fn translated_source_port_is_found_by_destination() {
        let diag = SockDiag::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let first = TcpStream::connect(remote).unwrap();
        let second = TcpStream::connect(remote).unwrap();
        let [known, target] = [&first, &second].map(|stream| stream.local_addr().unwrap());
        let came_from = SocketAddr::new(known.ip(), 1);
        let found = diag.redirected_owner(came_from, remote, |address| address == known);
        assert_eq!(found.unwrap(), SocketOwner::User(current_uid(), target));
    }
}
