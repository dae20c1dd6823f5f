//! The addresses and TCP sockets of a network namespace, from the tables in `/proc/<pid>/net`.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use xds_api::ports;

const ESTABLISHED: &str = "01";

/// A socket that a process has open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TcpSocket {
    local: SocketAddr,
    remote: SocketAddr,
    is_established: bool,
    pub(super) uid: u32,
    inode: u64,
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
            is_established: state == ESTABLISHED,
            uid: uid.parse().ok()?,
            inode: inode.parse().ok().filter(|inode| *inode != 0)?,
        })
    })
}

/// An address is printed as 32-bit words in the host's byte order.
fn parse_endpoint(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let words = hex::decode(address).ok()?;
    let words = words
        .chunks_exact(4)
        .filter_map(|word| word.try_into().ok());
    let bytes: Vec<u8> = words
        .flat_map(|word| u32::from_be_bytes(word).to_ne_bytes())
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

/// Returns the inodes of the application's connections that leave the pod without the proxy.
pub(super) fn bypassing(sockets: &[TcpSocket], own: &[IpAddr], proxy_uid: u32) -> BTreeSet<u64> {
    // The application's end of a redirected connection shows the original destination.
    let accepted = sockets
        .iter()
        .filter(|it| it.local.port() == ports::OUTBOUND);
    let redirected: HashSet<SocketAddr> = accepted.map(|it| it.remote).collect();
    let is_local = |ip: IpAddr| ip.is_loopback() || own.contains(&ip);
    let others = sockets
        .iter()
        .filter(|it| it.is_established && it.uid != proxy_uid);
    let direct = others.filter(|it| !is_local(it.remote.ip()) && !redirected.contains(&it.local));
    direct.map(|it| it.inode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_past_the_proxy_are_found() {
        let rows = [
            // From outside, before the enrolment, to a dual-stack socket.
            (
                "0000000000000000FFFF00000200000A:1F90",
                "0000000000000000FFFF00000300000A:9000",
                0,
                1,
            ),
            // To outside, before the enrolment.
            ("0200000A:9001", "0400000A:1538", 0, 2),
            // Redirected: the application's end, the proxy's end, and the proxy's connection.
            ("0200000A:9002", "0400000A:1538", 0, 3),
            ("0100007F:1284", "0200000A:9002", 2740, 4),
            ("0200000A:9003", "0400000A:1287", 2740, 5),
            // From the proxy to the application.
            ("0200000A:1F90", "0200000A:9004", 0, 6),
        ];
        let row = |(local, remote, uid, inode)| {
            format!("0: {local} {remote} 01 0:0 0:0 0 {uid} 0 {inode} 1\n")
        };
        let table = rows.map(row).concat();
        let sockets: Vec<TcpSocket> = parse_sockets(&table).collect();
        assert_eq!(
            bypassing(&sockets, &[[10, 0, 0, 2].into()], 2740),
            [1, 2].into()
        );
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
