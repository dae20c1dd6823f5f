//! The addresses and TCP sockets of a network namespace, from the tables in `/proc/<pid>/net`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TcpState {
    Listening,
    /// Established, or in its handshake.
    Open,
    /// The peer has finished sending, but can still receive.
    PeerClosed,
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TcpSocket {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    pub(super) state: TcpState,
    pub(super) uid: u32,
    /// `None` unless a process has the socket open: before `accept`, and after `close`.
    pub(super) inode: Option<u64>,
}

/// Parses `tcp` or `tcp6`, whose columns are `sl local remote st tx:rx tr:when retrnsmt uid timeout
/// inode`.
pub(super) fn parse_sockets(table: &str) -> impl Iterator<Item = TcpSocket> {
    table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().take(10).collect();
        let [_, local, remote, state, _, _, _, uid, _, inode] = fields[..] else {
            return None;
        };
        Some(TcpSocket {
            local: parse_endpoint(local)?,
            remote: parse_endpoint(remote)?,
            // The numbers are those of the kernel's `tcp_states.h`.
            state: match state {
                "0A" => TcpState::Listening,
                "01" | "02" | "03" => TcpState::Open,
                "08" => TcpState::PeerClosed,
                _ => TcpState::Closing,
            },
            uid: uid.parse().ok()?,
            inode: inode.parse().ok().filter(|inode| *inode != 0),
        })
    })
}

/// An address is printed as 32-bit words in the host's byte order.
fn parse_endpoint(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let words = hex::decode(address).ok()?;
    let words = words.as_chunks().0.iter();
    let bytes: Vec<u8> = words
        .flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes())
        .collect();
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(
        address,
        u16::from_str_radix(port, 16).ok()?,
    ))
}

/// Returns the namespace's own addresses from `fib_trie` and `if_inet6`, except loopback and
/// link-local ones.
pub(super) fn parse_addresses(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    let (mut addresses, mut leaf) = (BTreeSet::<IpAddr>::new(), None);
    for line in fib_trie.lines().map(str::trim) {
        match line.strip_prefix("|-- ") {
            Some(address) => leaf = address.parse::<IpAddr>().ok(),
            None if line == "/32 host LOCAL" => addresses.extend(leaf),
            None => {}
        }
    }
    let v6 = if_inet6
        .lines()
        .filter_map(|line| u128::from_str_radix(line.get(..32)?, 16).ok());
    let v6 = v6
        .map(Ipv6Addr::from)
        .filter(|it| !it.is_unicast_link_local());
    addresses.extend(v6.map(IpAddr::from));
    addresses
        .into_iter()
        .filter(|it| !it.is_loopback())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dual_stack_socket_has_ipv4_addresses() {
        let [local, remote] = ["0200000A:1F90", "0300000A:9000"]
            .map(|endpoint| format!("0000000000000000FFFF0000{endpoint}"));
        let table = format!("0: {local} {remote} 01 0:0 0:0 0 7 0 42 1");
        let expected = TcpSocket {
            local: ([10, 0, 0, 2], 8080).into(),
            remote: ([10, 0, 0, 3], 0x9000).into(),
            state: TcpState::Open,
            uid: 7,
            inode: Some(42),
        };
        assert_eq!(parse_sockets(&table).collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn addresses_exclude_loopback_broadcast_and_link_local() {
        let v4 = "|-- 10.0.0.2\n /32 host LOCAL\n|-- 10.0.0.255\n /32 link BROADCAST\n|-- 127.0.0.1\n /32 host LOCAL";
        let v6 = "fd000000000000000000000000000002 02 40 00 80 eth0\nfe800000000000000000000000000001 02 40 20 80 eth0";
        assert_eq!(
            format!("{:?}", parse_addresses(v4, v6)),
            "[10.0.0.2, fd00::2]"
        );
    }
}
