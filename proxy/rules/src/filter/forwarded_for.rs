//! `X-Forwarded-For` filter, which tells an application the address of its client.

use http::request::Parts;
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use std::net::IpAddr;

/// The handling of an inbound request's `X-Forwarded-For` header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ForwardedFor {
    /// A request without the header gets one.
    #[default]
    Add,
    /// The client's address is also appended to an existing header.
    Append,
    /// The header is never changed.
    Off,
}

/// The addresses of the client and of the intermediate proxies.
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// A request extension: the address from which the client connected to its sidecar.
#[derive(Debug, Clone, Copy)]
pub struct ClientIp(pub IpAddr);

/// The filter for the requests of one connection.
#[derive(Debug, Serialize)]
pub struct ForwardedForFilter {
    /// Whether a request that has the header gets the address too.
    append: bool,
    /// The connection's source address.
    source: IpAddr,
    /// `source` as text, formatted once for all requests.
    #[serde(skip)]
    source_text: HeaderValue,
}

impl ForwardedForFilter {
    /// Creates the filter for a connection from `source`, unless `mode` turns it off.
    pub fn new(mode: ForwardedFor, source: IpAddr) -> Option<Self> {
        (mode != ForwardedFor::Off).then(|| Self {
            append: mode == ForwardedFor::Append,
            source,
            source_text: header_value(source),
        })
    }

    pub(super) fn on_request(&self, request: &mut Parts) {
        let headers = &mut request.headers;
        if headers.contains_key(FORWARDED_FOR) {
            if self.append {
                // The result is one line, because some servers read only the first.
                let values = headers.get_all(FORWARDED_FOR).iter();
                let values = values.chain([&self.source_text]).map(HeaderValue::as_bytes);
                let line = values.collect::<Vec<_>>().join(&b", "[..]);
                let line = HeaderValue::try_from(line);
                let line = line.expect("valid header values stay valid when they are joined");
                headers.insert(FORWARDED_FOR, line);
            }
            return;
        }
        let address = match request.extensions.get() {
            // Applications trust an appended entry, so it is never an address that the peer claims.
            // Another host's loopback address means nothing here.
            Some(&ClientIp(ip))
                if !self.append && (!ip.is_loopback() || self.source.is_loopback()) =>
            {
                header_value(ip)
            }
            _ => self.source_text.clone(),
        };
        headers.insert(FORWARDED_FOR, address);
    }
}

fn header_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an IP address is printed as visible ASCII")
}
