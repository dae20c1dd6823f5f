//! `NO_PROXY` matching. `maille` and the controllers must reach the API server as kubectl does.

use std::net::IpAddr;

use http::Uri;
use http::uri::Authority;
use hyper_util::client::proxy::matcher::Matcher;

/// Returns whether a server bypasses the proxy: it is loopback or in a `NO_PROXY`-style list.
pub fn bypasses_proxy(server: &Uri, exceptions: &str) -> bool {
    let default_port = match server.scheme_str() {
        Some("http") => 80,
        _ => 443,
    };
    let port = server.port_u16().unwrap_or(default_port);
    // The matcher does not support ports, and its `*` matches only names.
    let mut entries = vec!["localhost", "127.0.0.0/8", "::1"];
    for entry in exceptions.split(',').map(str::trim) {
        let name = entry.trim_start_matches('*');
        match name.rsplit_once(':') {
            _ if entry == "*" => return true,
            // An IPv6 address also contains colons.
            Some((host, entry_port)) if host.ends_with(']') || !host.contains(':') => {
                if entry_port.parse::<u16>() == Ok(port) {
                    entries.push(host.trim_matches(['[', ']']));
                }
            }
            _ => entries.push(name),
        }
    }
    let matcher = Matcher::builder().all("http://proxy").no(entries.join(","));
    matcher.build().intercept(server).is_none()
}

/// Removes the entries of `NO_PROXY` that kubectl ignores, and for which kube rejects a kubeconfig,
/// such as the empty one in `,localhost`.
///
/// # Safety
/// No other thread may use the environment.
#[allow(unsafe_code, reason = "kube reads the variable itself")]
pub unsafe fn remove_invalid_entries() {
    for name in ["NO_PROXY", "no_proxy"] {
        if let Ok(list) = std::env::var(name) {
            // SAFETY: as the caller guarantees.
            unsafe { std::env::set_var(name, valid_entries(&list)) };
        }
    }
}

fn valid_entries(list: &str) -> String {
    let is_valid = |entry: &&str| match entry.split_once('/') {
        Some((address, bits)) => match (address.parse(), bits.parse::<u8>()) {
            (Ok(IpAddr::V4(_)), Ok(bits)) => bits <= 32,
            (Ok(IpAddr::V6(_)), Ok(bits)) => bits <= 128,
            _ => false,
        },
        None => entry.parse::<IpAddr>().is_ok() || entry.parse::<Authority>().is_ok(),
    };
    let entries = Vec::from_iter(list.split(',').map(str::trim).filter(is_valid));
    if entries.contains(&"*") {
        "*".to_owned()
    } else {
        entries.join(",")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn entries_that_name_no_host_are_removed() {
        let valid = "localhost,.corp.example,*.a.example:443,10.0.0.0/8,::1,fd00::/8";
        assert_eq!(
            valid_entries(&format!(",{valid}, ,<local>,a b,10.0.0.0/33,http://a,")),
            valid
        );
        assert_eq!(valid_entries("a, *"), "*");
    }

    #[test]
    fn no_proxy_is_interpreted_as_in_kubectl() {
        let check = |server: &str, exceptions: &str, expected: bool| {
            let actual = bypasses_proxy(&server.parse().unwrap(), exceptions);
            assert_eq!(actual, expected, "{server} with {exceptions:?}");
        };
        let by_name = "https://api.corp.example:6443";
        for (exceptions, expected) in [
            ("", false),
            ("*", true),
            ("other.example, corp.example", true),
            ("API.corp.example", true),
            (".corp.example", true),
            ("*.corp.example", true),
            ("rp.example", false),
            ("10.0.0.0/8", false),
            ("corp.example:6443", true),
            ("corp.example:443", false),
        ] {
            check(by_name, exceptions, expected);
        }
        check("https://api.corp.example", "corp.example:443", true);
        check("https://10.1.2.3", "*", true);
        check("https://10.1.2.3", "10.0.0.0/8", true);
        check("https://10.1.2.3", "10.1.2.3:443", true);
        check("https://10.1.2.3", "10.1.2.4,11.0.0.0/8", false);
        check("https://[fd00::1]", "fd00::/8", true);
        check("https://[fd00::1]", "fd00::1", true);
        check("https://[fd00::1]", "[fd00::1]:443", true);
        check("https://[fd00::1]", "[fd00::1]:6443", false);
        for local in ["localhost:6443", "127.0.0.2", "[::1]:6443"] {
            check(&format!("https://{local}"), "", true);
        }
    }
}
