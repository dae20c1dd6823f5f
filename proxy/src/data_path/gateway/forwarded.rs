//! Tells the backend who the client is, by `X-Forwarded-*` and `Forwarded` (RFC 7239). No IO.

use super::headers::strip_request_headers;
use crate::data_path::router::ListenerOrigin;
use crate::model::filter::FORWARDED_FOR;
use http::header::FORWARDED;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::net::{IpAddr, SocketAddr};

const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// The headers for one connection and host, formatted once for all its requests.
#[derive(Debug)]
pub(super) struct ForwardedHeaders {
    peer: IpAddr,
    scheme: &'static str,
    peer_text: HeaderValue,
    host: HeaderValue,
    port: HeaderValue,
    forwarded: HeaderValue,
}

impl ForwardedHeaders {
    /// Creates the headers for a normalized `host`.
    pub(super) fn new(peer: IpAddr, origin: ListenerOrigin, host: &HeaderValue) -> Self {
        Self {
            peer,
            scheme: origin.scheme,
            peer_text: header_value(peer.to_string()),
            host: host.clone(),
            port: HeaderValue::from(origin.port),
            forwarded: forwarded(peer, host, origin.scheme),
        }
    }

    /// Replaces a request's claims about its client. Returns the client's address if trusted
    /// proxies have reported it.
    pub(super) fn apply(&self, headers: &mut HeaderMap, trusted_hops: u32) -> Option<IpAddr> {
        let chain = trusted_chain(headers, trusted_hops as usize);
        let client = chain.first().copied();
        strip_request_headers(headers, client.is_some());
        let scheme = HeaderValue::from_static(self.scheme);
        headers.entry(FORWARDED_PROTO).or_insert(scheme);
        headers.entry(FORWARDED_HOST).or_insert(self.host.clone());
        headers.entry(FORWARDED_PORT).or_insert(self.port.clone());
        let Some(client) = client else {
            headers.insert(FORWARDED_FOR, self.peer_text.clone());
            headers.insert(FORWARDED, self.forwarded.clone());
            return None;
        };
        let chain = chain.iter().chain([&self.peer]).map(IpAddr::to_string);
        let chain = chain.collect::<Vec<_>>().join(", ");
        headers.insert(FORWARDED_FOR, header_value(chain));
        // Few proxies maintain `Forwarded`, so the one that was received may be the client's own.
        let scheme = match headers.get(FORWARDED_PROTO).map(HeaderValue::as_bytes) {
            Some(b"https") => "https",
            Some(b"http") => "http",
            _ => self.scheme,
        };
        headers.insert(FORWARDED, forwarded(client, &self.host, scheme));
        Some(client)
    }
}

/// Returns the last `hops` addresses of `X-Forwarded-For`, which the trusted proxies have appended.
/// The result is empty unless the request has passed them all.
fn trusted_chain(headers: &HeaderMap, hops: usize) -> Vec<IpAddr> {
    if hops == 0 {
        return Vec::new();
    }
    // The client's own part of a line need not be text.
    let lines = headers.get_all(FORWARDED_FOR).iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut chain: Vec<IpAddr> = entries.take(hops).map_while(parse_address).collect();
    if chain.len() < hops {
        chain.clear();
    }
    chain.reverse();
    chain
}

/// Parses an address, to which some load balancers add the port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    let with_port = || text.parse::<SocketAddr>().ok().map(|it| it.ip());
    let address = text.parse::<IpAddr>().ok().or_else(with_port)?;
    Some(address.to_canonical())
}

fn forwarded(client: IpAddr, host: &HeaderValue, scheme: &str) -> HeaderValue {
    let client = match client {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("\"[{address}]\""),
    };
    let host = host.to_str().unwrap_or_default();
    header_value(format!("for={client};host=\"{host}\";proto={scheme}"))
}

fn header_value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("addresses and normalized hosts are visible ASCII")
}
