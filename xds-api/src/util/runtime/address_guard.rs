//! The addresses to which a name that a user has written must not lead. The controller checks them
//! before it fetches keys, and the proxy before it connects to an external host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The cloud metadata services that are not link-local: those of Alibaba Cloud, Azure and Oracle
/// Cloud.
const METADATA_V4: [Ipv4Addr; 3] = [
    Ipv4Addr::new(100, 100, 100, 200),
    Ipv4Addr::new(168, 63, 129, 16),
    Ipv4Addr::new(192, 0, 0, 192),
];
/// Those of AWS and Google Cloud.
const METADATA_V6: [Ipv6Addr; 2] = [
    Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254),
    Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254),
];

/// The reason why an address is forbidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forbidden {
    /// The address is this host's own, or that of no single server.
    Local,
    /// The address is link-local, or that of a cloud's metadata service, which serves credentials.
    Infrastructure,
}

/// Returns why an address is forbidden, or `None` if it is an ordinary server's.
pub fn classify(address: IpAddr) -> Option<Forbidden> {
    match address.to_canonical() {
        IpAddr::V4(address) => classify_v4(address),
        IpAddr::V6(address) => classify_v6(address),
    }
}

fn classify_v4(address: Ipv4Addr) -> Option<Forbidden> {
    // Linux treats 0.0.0.0 as loopback.
    let is_own = address.octets()[0] == 0 || address.is_loopback();
    if is_own || address.is_multicast() || address.is_broadcast() {
        return Some(Forbidden::Local);
    }
    (address.is_link_local() || METADATA_V4.contains(&address)).then_some(Forbidden::Infrastructure)
}

fn classify_v6(address: Ipv6Addr) -> Option<Forbidden> {
    // `::/96` includes `::` and `::1`. `64:ff9b::` is the prefix of NAT64 (RFC 6052).
    if let [0, 0, 0, 0, 0, 0, ..] | [0x64, 0xff9b, ..] = address.segments() {
        let [.., a, b, c, d] = address.octets();
        return classify_v4(Ipv4Addr::new(a, b, c, d));
    }
    if address.is_multicast() {
        return Some(Forbidden::Local);
    }
    (address.is_unicast_link_local() || METADATA_V6.contains(&address))
        .then_some(Forbidden::Infrastructure)
}

#[cfg(test)]
mod tests {
    use super::Forbidden::{Infrastructure, Local};
    use super::*;

    #[test]
    fn every_form_of_a_forbidden_address_is_recognized() {
        let check = |addresses: &str, expected: Option<Forbidden>| {
            for address in addresses.split(' ') {
                let parsed = address.parse().expect("an address");
                assert_eq!(classify(parsed), expected, "{address}");
            }
        };
        check("192.0.2.1 10.0.0.1 2001:db8::1 64:ff9b::192.0.2.1", None);
        check("127.0.0.1 127.9.9.9 0.0.0.0 0.1.2.3 :: ::1", Some(Local));
        check("224.0.0.1 255.255.255.255 ff02::1", Some(Local));
        check("::ffff:127.0.0.1 ::127.0.0.1", Some(Local));
        check("169.254.169.254 fe80::1", Some(Infrastructure));
        check("100.100.100.200 168.63.129.16", Some(Infrastructure));
        check("192.0.0.192 fd00:ec2::254", Some(Infrastructure));
        check("fd20:ce::254 64:ff9b::169.254.0.1", Some(Infrastructure));
    }
}
