//! The name servers of a resolv.conf(5).

use std::net::IpAddr;

/// The value of a `nameserver` line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameServer<'a> {
    pub address: IpAddr,
    /// The name or index of the interface of a link-local address, as in `fe80::1%eth0`.
    pub zone: Option<&'a str>,
}

/// Returns the name servers in order. Skips invalid lines, as the C library does.
pub fn name_servers(text: &str) -> impl Iterator<Item = NameServer<'_>> {
    text.lines().filter_map(parse_line)
}

fn parse_line(line: &str) -> Option<NameServer<'_>> {
    let mut words = line.split_whitespace();
    if words.next()? != "nameserver" {
        return None;
    }
    let mut parts = words.next()?.splitn(2, '%');
    Some(NameServer {
        address: parts.next()?.parse().ok()?,
        zone: parts.next(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_nameserver_lines_count() {
        let check = |text: &str, expected: Option<(&str, Option<&str>)>| {
            let expected = expected.map(|(address, zone)| NameServer {
                address: address.parse().expect("an address"),
                zone,
            });
            assert_eq!(name_servers(text).next(), expected, "{text}");
        };
        check("nameserver 10.0.0.1 # office", Some(("10.0.0.1", None)));
        check(
            "search a\r\n nameserver\tfd00::1\r\n",
            Some(("fd00::1", None)),
        );
        check(
            "nameserver fe80::1%br-lan",
            Some(("fe80::1", Some("br-lan"))),
        );
        check("# nameserver 10.0.0.1", None);
        check("nameserver10.0.0.1", None);
        check("nameserver x", None);
    }
}
