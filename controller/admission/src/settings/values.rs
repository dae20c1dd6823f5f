//! Parsers that validate annotation values before they reach a pod.

use std::time::Duration;

use ipnet::IpNet;

/// Parses `enabled` or `disabled`, or Linkerd's `true` or `false`.
pub(super) fn toggle(text: &str) -> Result<bool, String> {
    match text {
        "enabled" | "true" => Ok(true),
        "disabled" | "false" => Ok(false),
        _ => Err(format!(
            "`{text}` is not valid; use `enabled` or `disabled`"
        )),
    }
}

/// Accepts one of several words.
pub(super) fn one_of(text: &str, words: &[&str]) -> Result<String, String> {
    if words.contains(&text) {
        return Ok(text.to_owned());
    }
    let words = words.join(", ");
    Err(format!("`{text}` is not valid; use one of {words}"))
}

/// Accepts a non-empty image reference without whitespace. Only the node can resolve it.
pub(super) fn image(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(char::is_whitespace) {
        return Err(format!("`{text}` is not a valid image reference"));
    }
    Ok(text.to_owned())
}

/// Parses a non-root user or group ID.
pub(super) fn id(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(id @ 1..=2_147_483_647) => Ok(id),
        _ => Err(format!("`{text}` is not an ID from 1 to 2147483647")),
    }
}

/// Parses a delay, as bare seconds or as a duration. The limit exceeds any usual grace period.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    const MAX_SECONDS: u32 = 3_600;
    let with_unit = xds_api::duration::parse(text)
        .ok()
        .filter(|duration| duration.subsec_nanos() == 0);
    let with_unit = with_unit.and_then(|duration| duration.as_secs().try_into().ok());
    match text.parse().ok().or(with_unit) {
        Some(seconds @ 0..=MAX_SECONDS) => Ok(seconds),
        _ => Err(format!(
            "`{text}` is not a whole number of seconds from 0 to {MAX_SECONDS}"
        )),
    }
}

/// Normalizes a possibly empty, comma-separated list of ports and ranges such as `8000-8100`.
pub(super) fn ports(text: &str) -> Result<String, String> {
    comma_list(text, |item| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
            (Ok(first @ 1..), Ok(last)) if first == last => Ok(first.to_string()),
            (Ok(first @ 1..), Ok(last)) if first < last => Ok(format!("{first}-{last}")),
            _ => Err(format!(
                "`{item}` is neither a port nor a range like 8000-8100"
            )),
        }
    })
}

/// Normalizes a possibly empty, comma-separated list of CIDRs and addresses.
pub(super) fn networks(text: &str) -> Result<String, String> {
    comma_list(text, |item| {
        let address = || item.parse().map(|ip: std::net::IpAddr| IpNet::from(ip));
        let network = item.parse::<IpNet>().or_else(|_| address());
        let network = network.map_err(|_| format!("`{item}` is not a CIDR such as 10.0.0.0/8"))?;
        Ok(network.to_string())
    })
}

fn comma_list(text: &str, read: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let items = text.split(',').map(str::trim);
    let items = items.filter(|item| !item.is_empty());
    let read: Result<Vec<String>, String> = items.map(read).collect();
    Ok(read?.join(","))
}

/// Accepts a non-negative Kubernetes `resource.Quantity`.
pub(super) fn quantity(text: &str) -> Result<String, String> {
    match xds_api::quantity::parse(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err(format!("`{text}` is not a quantity such as 100m or 64Mi")),
    }
}

/// Parses a duration such as `30s` or `2m`, up to a maximum.
pub(super) fn bounded_duration(text: &str, max: Duration) -> Result<Duration, String> {
    let duration = controller_model::manifest::duration::parse_setting(text);
    let duration = duration.ok_or_else(|| format!("`{text}` is not a duration such as 30s"))?;
    if duration > max {
        let max = max.as_secs();
        return Err(format!("`{text}` exceeds the maximum of {max}s"));
    }
    Ok(duration)
}
