//! Selects the HTTP proxy for a server as kubectl does, from a kubeconfig and the environment.

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use serde_json::Value;

/// Returns the proxy that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select for a URL.
pub fn for_url(url: &Uri) -> Option<Intercept> {
    if bypasses_proxy(url, &variable("NO_PROXY")) {
        return None;
    }
    Matcher::from_env().intercept(url)
}

/// Returns the proxy for the API server of a context, by default the current one: its `proxy-url`,
/// or `HTTPS_PROXY` unless `NO_PROXY` matches the server.
///
/// kube's own choice would proxy loopback, and let `NO_PROXY` override a `proxy-url`.
pub fn for_kubeconfig(kubeconfig: &Value, context: Option<&str>) -> Option<Uri> {
    let entry = |list: &str, name: &str| {
        let entries = kubeconfig[list].as_array()?;
        entries.iter().find(|entry| entry["name"] == name)
    };
    let context = context.or(kubeconfig["current-context"].as_str())?;
    let cluster = entry("contexts", context)?["context"]["cluster"].as_str()?;
    let cluster = &entry("clusters", cluster)?["cluster"];
    let url = |field: &str| cluster[field].as_str()?.parse::<Uri>().ok();

    if let Some(proxy) = url("proxy-url") {
        return Some(proxy);
    }
    if bypasses_proxy(&url("server")?, &variable("NO_PROXY")) {
        return None;
    }
    variable("HTTPS_PROXY").parse().ok()
}

/// Reads an environment variable, which may also be spelt in lower case.
fn variable(name: &str) -> String {
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let value = read(name).or_else(|| read(&name.to_ascii_lowercase()));
    value.unwrap_or_default()
}

/// Returns whether a server bypasses the proxy: it is loopback or in a `NO_PROXY`-style list.
fn bypasses_proxy(server: &Uri, exceptions: &str) -> bool {
    let default_port = match server.scheme_str() {
        Some("http") => 80,
        _ => 443,
    };
    let port = server.port_u16().unwrap_or(default_port);
    // The matcher does not support ports or wildcards in names.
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
    matcher.build_lossy().intercept(server).is_none()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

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
