//! Protection against server-side request forgery: the URLs and addresses that the leader may
//! fetch. No IO.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::model::kinds::jwt_policy::JwtSettings;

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

/// Returns whether the settings allow a URL that `KeyUrl` accepts.
pub(super) fn allows_url(settings: &JwtSettings, url: &str) -> bool {
    if settings.allowed_urls.is_empty() {
        return url.starts_with("https://");
    }
    let matches = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) => url.starts_with(prefix),
        None => url == pattern.as_str(),
    };
    settings.allowed_urls.iter().any(matches)
}

/// Returns whether the settings allow a connection to an address.
pub(super) fn allows_address(settings: &JwtSettings, address: IpAddr) -> bool {
    let address = address.to_canonical();
    let contains = |text: &String| text.parse::<IpNet>().is_ok_and(|it| it.contains(&address));
    let is_restricted = match address {
        IpAddr::V4(address) => is_restricted_v4(address),
        IpAddr::V6(address) => is_restricted_v6(address),
    };
    !is_restricted || settings.allowed_networks.iter().any(contains)
}

fn is_restricted_v4(address: Ipv4Addr) -> bool {
    // Linux treats 0.0.0.0 as loopback.
    address.octets()[0] == 0
        || address.is_loopback()
        || address.is_link_local()
        || address.is_multicast()
        || address.is_broadcast()
        || METADATA_V4.contains(&address)
}

fn is_restricted_v6(address: Ipv6Addr) -> bool {
    let [.., a, b, c, d] = address.octets();
    // `::/96` includes `::` and `::1`. `64:ff9b::` is the prefix of NAT64 (RFC 6052).
    let embeds_v4 = matches!(
        address.segments(),
        [0, 0, 0, 0, 0, 0, ..] | [0x64, 0xff9b, ..]
    );
    (embeds_v4 && is_restricted_v4(Ipv4Addr::new(a, b, c, d)))
        || address.is_unicast_link_local()
        || address.is_multicast()
        || METADATA_V6.contains(&address)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn loopback_and_link_local_addresses_need_an_exception() {
        let check = |networks: &str, addresses: &str, expected: bool| {
            let settings = JwtSettings {
                allowed_networks: list(networks),
                ..JwtSettings::default()
            };
            for address in list(addresses) {
                let found = allows_address(&settings, address.parse().unwrap());
                assert_eq!(found, expected, "{address}");
            }
        };
        check(
            "",
            "192.0.2.1 10.0.0.1 2001:db8::1 64:ff9b::192.0.2.1",
            true,
        );
        check("", "127.0.0.1 127.9.9.9 0.0.0.0 :: ::1", false);
        check("", "169.254.169.254 fe80::1 224.0.0.1 ff02::1", false);
        check("", "100.100.100.200 fd00:ec2::254", false);
        check(
            "",
            "::ffff:127.0.0.1 ::127.0.0.1 64:ff9b::169.254.0.1",
            false,
        );
        check("127.0.0.1/32", "127.0.0.1 ::ffff:127.0.0.1 192.0.2.1", true);
        check("127.0.0.1/32", "127.0.0.2 ::1 169.254.169.254", false);
    }

    #[test]
    fn only_https_or_listed_urls_are_allowed() {
        let check = |patterns: &str, url: &str, expected: bool| {
            let settings = JwtSettings {
                allowed_urls: list(patterns),
                ..JwtSettings::default()
            };
            assert_eq!(allows_url(&settings, url), expected, "{url}");
        };
        check("", "https://a.example/keys", true);
        check("", "http://a.example/keys", false);
        let patterns = "https://a.example/* http://b.example/keys";
        check(patterns, "https://a.example/keys", true);
        check(patterns, "http://b.example/keys", true);
        check(patterns, "http://b.example/keys2", false);
        check(patterns, "https://a.example.test/keys", false);
    }
}
