//! Session persistence: a token in a cookie or header names the endpoint of a client's session.
//!
//! The token is `<endpoint ID>-<start of the session>`. The proxy stores nothing, so every sidecar
//! honours the tokens of the others. A token can select only among the route's own endpoints.

use super::destination::{BoundBackend, BoundBackends};
use super::endpoint::EndpointClient;
use super::retry::RequestSender;
use crate::balance::{EndpointState, hash};
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use proxy_rules::snapshot::{Endpoint, RouteAction, SessionPersistence};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The endpoint that a session uses.
pub(super) type SessionEndpoint = Arc<EndpointState<EndpointClient>>;

/// Returns the backend and endpoint of the request's session, if that endpoint is still available.
pub(super) fn resume<'a>(
    action: &RouteAction,
    backends: &'a BoundBackends,
    headers: &HeaderMap,
) -> Option<(&'a BoundBackend, SessionEndpoint)> {
    let RouteAction::Forward(forward) = action else {
        return None;
    };
    let id = read_token(forward.session.as_deref()?, headers, unix_millis())?;
    let now = Instant::now();
    backends.iter().find_map(|backend| {
        let has_id = |endpoint: &Endpoint| endpoint_id(&backend.name, endpoint) == id;
        let endpoint = backend.cluster.as_ref()?.find_available(now, has_id)?;
        Some((backend, endpoint))
    })
}

/// Adds a token for `endpoint` to its response, unless the request's session already uses it.
pub(super) fn establish(
    sender: &RequestSender<'_>,
    endpoint: &SessionEndpoint,
    is_secure: bool,
    headers: &mut HeaderMap,
) {
    let Some(config) = &sender.forward.session else {
        return;
    };
    let resumed = sender.session.as_ref();
    if resumed.is_none_or(|resumed| !Arc::ptr_eq(&resumed.data, &endpoint.data)) {
        let id = endpoint_id(&sender.backend.name, &endpoint.endpoint);
        write_token(config, (id, unix_millis()), is_secure, headers);
    }
}

fn unix_millis() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// Identifies an endpoint of a cluster in every process. Workloads on one host may share an
/// address, so the name counts too.
fn endpoint_id(cluster: &str, endpoint: &Endpoint) -> u64 {
    let address = match endpoint.address.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    let port = endpoint.address.port().to_be_bytes();
    let parts: [&[u8]; 4] = [
        cluster.as_bytes(),
        endpoint.workload.as_bytes(),
        &address,
        &port,
    ];
    let combine = |id: u64, part: &[u8]| id.rotate_left(7) ^ hash(part);
    parts.into_iter().fold(0, combine)
}

/// Returns the endpoint ID of the first token that is well-formed and has not expired. `now` is in
/// milliseconds since the Unix epoch.
fn read_token(config: &SessionPersistence, headers: &HeaderMap, now: u64) -> Option<u64> {
    let parse = |token: &[u8]| {
        let (id, start) = std::str::from_utf8(token).ok()?.split_once('-')?;
        let age = Duration::from_millis(now.saturating_sub(start.parse().ok()?));
        let is_current = config.timeout.is_none_or(|timeout| age < timeout);
        u64::from_str_radix(id, 16).ok().filter(|_| is_current)
    };
    if config.in_header {
        let mut values = headers.get_all(&*config.name).into_iter();
        return values.find_map(|value| parse(value.as_bytes()));
    }
    // The application's own cookies need not be UTF-8.
    let fields = headers.get_all(COOKIE).into_iter();
    let mut cookies = fields.flat_map(|field| field.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| {
        let rest = cookie.trim_ascii().strip_prefix(config.name.as_bytes())?;
        parse(rest.strip_prefix(b"=")?)
    })
}

fn write_token(
    config: &SessionPersistence,
    (id, now): (u64, u64),
    is_secure: bool,
    headers: &mut HeaderMap,
) {
    let token = format!("{id:016x}-{now}");
    if config.in_header {
        let name = HeaderName::from_bytes(config.name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::try_from(token)) {
            headers.insert(name, value);
        }
        return;
    }
    let max_age = match config.timeout {
        Some(timeout) if config.permanent => format!("; Max-Age={}", timeout.as_secs()),
        _ => String::new(),
    };
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie = format!("{}={token}{max_age}; Path=/; HttpOnly{secure}", config.name);
    if let Ok(value) = HeaderValue::try_from(cookie) {
        headers.append(SET_COOKIE, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(in_header: bool, permanent: bool) -> SessionPersistence {
        SessionPersistence {
            name: "Sid".into(),
            in_header,
            timeout: Some(Duration::from_secs(60)),
            permanent,
        }
    }

    #[test]
    fn only_a_current_token_of_the_rule_is_read() {
        let check = |name: &'static str, value: &'static str, expected: Option<u64>| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(value));
            let found = read_token(&config(name != "cookie", false), &headers, 100_000);
            assert_eq!(found, expected, "{name}: {value}");
        };
        check("cookie", "Sid=ff-99000", Some(255));
        check("cookie", "a=b; Sid=junk; Sid=ff-40001; c=d", Some(255));
        check("cookie", "Sid=ff-40000", None);
        check("cookie", "sid=ff-99000; Sid2=ff-99000; xSid=ff-99000", None);
        check("sid", "ff-99000", Some(255));
        check("sid", "ff-", None);
        check("other", "ff-99000", None);
    }

    #[test]
    fn a_token_is_added_to_the_cookies_of_the_application() {
        let check = |config: SessionPersistence, name: &str, expected: &[&str]| {
            let mut headers = HeaderMap::new();
            headers.insert(SET_COOKIE, HeaderValue::from_static("a=b"));
            write_token(&config, (255, 7), false, &mut headers);
            let values = headers.get_all(name).into_iter();
            let found: Vec<&str> = values.filter_map(|value| value.to_str().ok()).collect();
            assert_eq!(found, expected);
        };
        let session = "Sid=00000000000000ff-7; Path=/; HttpOnly";
        let permanent = "Sid=00000000000000ff-7; Max-Age=60; Path=/; HttpOnly";
        check(config(false, false), "set-cookie", &["a=b", session]);
        check(config(false, true), "set-cookie", &["a=b", permanent]);
        check(config(true, false), "sid", &["00000000000000ff-7"]);
    }
}
