//! What stands in annotations: texts that are checked before they come into a pod.

use std::time::Duration;

use ipnet::IpNet;

/// `enabled` or `disabled`; Linkerd's `true` and `false` are understood.
pub(super) fn switch(text: &str) -> Result<bool, String> {
    match text {
        "enabled" | "true" => Ok(true),
        "disabled" | "false" => Ok(false),
        _ => Err(format!(
            "`{text}` is not valid; use `enabled` or `disabled`"
        )),
    }
}

/// One of several words.
pub(super) fn one_of(text: &str, words: &[&str]) -> Result<String, String> {
    if words.contains(&text) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "`{text}` is not valid; use one of {}",
        words.join(", ")
    ))
}

/// An image's name: no spaces, not empty. What it names only the node can tell.
pub(super) fn image(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(char::is_whitespace) {
        return Err(format!("`{text}` is not a valid image reference"));
    }
    Ok(text.to_owned())
}

/// A user or group that is not root.
pub(super) fn id(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(id @ 1..=2_147_483_647) => Ok(id),
        _ => Err(format!("`{text}` is not an ID from 1 to 2147483647")),
    }
}

/// Parses a delay, as bare seconds or as a duration. The limit exceeds any usual grace period.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    const LIMIT: u32 = 3_600;
    let with_unit = xds_api::duration::parse(text)
        .ok()
        .filter(|span| span.subsec_nanos() == 0);
    let with_unit = with_unit.and_then(|span| span.as_secs().try_into().ok());
    match text.parse().ok().or(with_unit) {
        Some(seconds @ 0..=LIMIT) => Ok(seconds),
        _ => Err(format!(
            "`{text}` is not a whole number of seconds from 0 to {LIMIT}"
        )),
    }
}

/// `22`, `8000-8100`, or several with commas between them; empty for none.
pub(super) fn ports(text: &str) -> Result<String, String> {
    listed(text, |one| {
        let (first, last) = one.split_once('-').unwrap_or((one, one));
        match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
            (Ok(first @ 1..), Ok(last)) if first == last => Ok(first.to_string()),
            (Ok(first @ 1..), Ok(last)) if first < last => Ok(format!("{first}-{last}")),
            _ => Err(format!(
                "`{one}` is neither a port nor a range like 8000-8100"
            )),
        }
    })
}

/// `10.0.0.0/8`, an address, or several with commas between them; empty for none.
pub(super) fn networks(text: &str) -> Result<String, String> {
    listed(text, |one| {
        let address = || one.parse().map(|ip: std::net::IpAddr| IpNet::from(ip));
        let network = one.parse::<IpNet>().or_else(|_| address());
        let network = network.map_err(|_| format!("`{one}` is not a CIDR such as 10.0.0.0/8"))?;
        Ok(network.to_string())
    })
}

fn listed(text: &str, read: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let given = text.split(',').map(str::trim).filter(|one| !one.is_empty());
    let read: Result<Vec<String>, String> = given.map(read).collect();
    Ok(read?.join(","))
}

/// A quantity as Kubernetes writes it (`resource.Quantity`), not below zero.
pub(super) fn quantity(text: &str) -> Result<String, String> {
    match amount(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err(format!("`{text}` is not a quantity such as 100m or 64Mi")),
    }
}

/// Returns the value of a quantity, or `None` if `text` is not one.
pub(in crate::admission) fn amount(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, suffix) = text.split_at(number.len());
    let (number, factor) = match number.split_once(['e', 'E']) {
        Some((number, exponent)) if suffix.is_empty() => {
            (number, 10_f64.powi(exponent.parse::<i8>().ok()?.into()))
        }
        _ => (number, factor(suffix)?),
    };
    let is_plain = number.chars().all(|c| c.is_ascii_digit() || c == '.');
    let number = number.parse::<f64>().ok().filter(|_| is_plain)?;
    Some(number * factor)
}

fn factor(suffix: &str) -> Option<f64> {
    let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let place = |all: &[&str]| all.iter().position(|one| *one == suffix);
    let of_thousands = place(&decimal).map(|place| 1000_f64.powi(place as i32 - 3));
    of_thousands.or_else(|| place(&binary).map(|place| 1024_f64.powi(place as i32 + 1)))
}

/// `30s`, `2m` and their like.
pub(super) fn span(text: &str, most: Duration) -> Result<Duration, String> {
    let span = crate::manifest::duration::of_setting(text);
    let span = span.ok_or_else(|| format!("`{text}` is not a duration such as 30s"))?;
    if span > most {
        return Err(format!(
            "`{text}` exceeds the maximum of {}s",
            most.as_secs()
        ));
    }
    Ok(span)
}
