//! Whether the connections of this network namespace are redirected to the proxy. Its own never are, so it cannot try one out.

use ipnet::IpNet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Nothing is sent, so any port will do.
const PORT: u16 = 1;

/// Whether virtual addresses lead to the loopback interface, in each family that the host has an address of. Whoever sets the rules (`maille-init`)
/// sets these routes with them, and everywhere else such addresses lead out, or nowhere. A family without virtual ranges is not to be redirected.
pub fn is_redirected(local: &[IpAddr], virtual_ranges: &[IpNet]) -> bool {
    let routes_to_loopback =
        |range: &IpNet| source_address(range.addr()).is_ok_and(|source| source.is_loopback());
    local.iter().all(|local| {
        let same_family = |range: &&IpNet| range.addr().is_ipv4() == local.is_ipv4();
        let mut ranges = virtual_ranges.iter().filter(same_family).peekable();
        ranges.peek().is_none() || ranges.any(routes_to_loopback)
    })
}

/// The address from which the kernel would send to `address`.
pub fn source_address(address: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((address, PORT))?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn virtual_ranges_must_route_to_loopback_in_each_used_family() {
        let check = |local: &[&str], ranges: &[&str], expected: bool| {
            let addresses: Vec<IpAddr> = local.iter().map(|text| text.parse().unwrap()).collect();
            let networks: Vec<IpNet> = ranges.iter().map(|text| text.parse().unwrap()).collect();
            let actual = is_redirected(&addresses, &networks);
            assert_eq!(actual, expected, "{local:?} {ranges:?}");
        };
        // Addresses for documentation lead nowhere, or out; 127.0.0.0/8 leads to the loopback on every host.
        check(&["10.0.0.7"], &["127.0.0.0/8"], true);
        check(&["10.0.0.7"], &["198.51.100.0/24"], false);
        check(&["10.0.0.7"], &["198.51.100.0/24", "127.0.0.0/8"], true);
        // As in a pod with `ipv6: off`.
        check(&["10.0.0.7", "fd00::7"], &["127.0.0.0/8"], true);
        check(&["10.0.0.7", "fd00::7"], &["198.51.100.0/24"], false);
        check(
            &["10.0.0.7", "fd00::7"],
            &["127.0.0.0/8", "2001:db8::/32"],
            false,
        );
    }
}
