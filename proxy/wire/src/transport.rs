//! `maille/1`, the HTTP/2 profile between sidecars, and the plain HTTP/2 of applications.
//!
//! Every stream carries `maille-port`, the target port, and `maille-form`: `h2` for an HTTP/2
//! exchange, `http/1.0`, nothing for HTTP/1.1, or `tcp` for a CONNECT stream of opaque bytes. An
//! HTTP/1 upgrade is an extended CONNECT (RFC 8441) whose `:protocol` is the `Upgrade` header. Its
//! method is in `maille-method` unless it is GET, and a 101 returns as 200 with `maille-upgrade`.
//! [`UNPROCESSED`] and [`INTERRUPTED`] are additional error codes.
//!
//! Heads and trailers carry the fields of [`crate::h1_syntax::Verbatim`], and heads may carry
//! [`LENGTH`] and [`CLIENT`]. A PING stands for a keepalive ping of the client application. The
//! profile's ALPN identifier is `maille/1.1`.

mod addresses;
mod frames;
mod linger;
mod batch;
mod bulk;
mod placement;
mod connection;
mod driver;
mod keepalive;
pub mod hpack;
mod liveness;
mod path_repair;
mod peer;
mod pool;
mod receive;
mod gateways;
mod connector;
mod send;
mod sender;
mod server;
mod tunnel;
mod external;
mod flow_control;

pub(crate) use connection::StreamLease;
pub use connection::{Connection, ServerKind};
pub use connector::{ConnectionLifetime, MtlsConnector};
pub use external::{ExternalConnector, ExternalStream};
pub(crate) use flow_control::InboxRef;
pub use frames::{FrameHeader, FrameScanner};
pub(crate) use keepalive::ClientPings;
pub(crate) use liveness::Silence;
#[cfg(any(test, feature = "testing"))]
pub use path_repair::check_repair;
pub use peer::{Listing, TcpPath};
pub(crate) use pool::MAX_LEASE_ATTEMPTS;
pub use pool::{Dial, DialError, Http2Pool};
pub use receive::RecvBody;
pub(crate) use send::{SendBody, SendBodyError};
pub use server::{ClientKind, Responder, ServerStream, serve};
pub use tunnel::Tunnel;

use http::{HeaderMap, HeaderName, HeaderValue};
use proxy_core::config::HttpLimits;
use std::time::Duration;

/// The prefix of all proxy-to-proxy headers.
const HEADER_PREFIX: &str = "maille-";
/// The target port, or an external service. See [`crate::http::StreamTarget`].
pub const PORT: HeaderName = HeaderName::from_static("maille-port");
/// The protocol that the stream carries.
pub const FORM: HeaderName = HeaderName::from_static("maille-form");
/// The method of an upgrade that is not a GET.
pub(crate) const METHOD: HeaderName = HeaderName::from_static("maille-method");
/// The protocol selected by a 101 response.
pub(crate) const UPGRADE: HeaderName = HeaderName::from_static("maille-upgrade");
/// The `Content-Length` of a message on an upgrade's stream, where HTTP/2 would enforce it.
pub(crate) const LENGTH: HeaderName = HeaderName::from_static("maille-length");
/// The IP address from which the client connected to its sidecar. The peer cannot verify it.
pub(crate) const CLIENT: HeaderName = HeaderName::from_static("maille-client");
/// `maille-form` of opaque bytes.
pub const TCP: HeaderValue = HeaderValue::from_static("tcp");
/// `maille-form` of HTTP/2.
pub(crate) const HTTP_2: HeaderValue = HeaderValue::from_static("h2");
/// `maille-form` of HTTP/1.0.
pub(crate) const HTTP_10: HeaderValue = HeaderValue::from_static("http/1.0");

/// The reset code for a request that the application did not process before it closed its
/// connection. Peers that do not know the code treat it as a generic error (RFC 9113 §7).
pub const UNPROCESSED: u32 = u32::from_be_bytes(*b"mail");
/// The reset code for a request that the application may have read before it failed. Between
/// sidecars, INTERNAL_ERROR before a response means that it had not. A sidecar of 0.5.0 sends that
/// in both cases and retries after either code, so an upgrade fails no request that it would retry.
pub const INTERRUPTED: u32 = u32::from_be_bytes(*b"mai2");

/// Returns whether there is a `maille-` header. This costs less than looking up several names.
pub(crate) fn has_mesh_headers(headers: &HeaderMap) -> bool {
    headers.keys().any(is_mesh_header)
}

fn is_mesh_header(name: &HeaderName) -> bool {
    name.as_str().starts_with(HEADER_PREFIX)
}

/// Strips all `maille-` headers, even those of later versions, so that a client cannot spoof them.
pub(crate) fn strip_mesh_headers(headers: &mut HeaderMap) {
    let names = headers.keys().filter(|name| is_mesh_header(name));
    let names: Vec<HeaderName> = names.cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Streams per connection, before another is opened. One task does a connection's TLS and framing,
/// so more streams would delay each other, and fewer would cost handshakes.
const MAX_STREAMS: u32 = 256;
/// The limit that a sidecar advertises to another. It leaves room for streams that the client has
/// finished and the server has not.
const MAX_PEER_STREAMS: u32 = 4 * MAX_STREAMS;
/// The frame size between sidecars. One read from an application becomes one frame and one write.
const MAX_FRAME_SIZE: u32 = proxy_core::util::net::MAX_CHUNK as u32;
/// The frame size for other servers. `h2` allows fewer CONTINUATION frames as this size grows, and
/// many servers split a large head into frames of 16 KiB regardless.
const MAX_APPLICATION_FRAME_SIZE: u32 = 64 * 1024;
/// The limit on streams reset before they are accepted. After a stall, all the requests that
/// clients have cancelled arrive at once.
const MAX_PENDING_RESETS: usize = 4 * MAX_STREAMS as usize;
/// The memory that `h2` needs for a frame, besides its payload.
const FRAME_OVERHEAD: usize = 256;
/// The overhead of unread small frames at which `h2` closes a connection. Flow control compacts
/// them sooner, even if a few reads contain only frames of one byte.
const SMALL_FRAME_BUDGET: usize = 32 * 1024 * 1024;
/// Streams per connection from a gateway's client, as in nginx.
const EDGE_STREAMS: u32 = 128;
/// The bytes that a stream may buffer for a gateway's client that does not read.
const EDGE_SEND_BUFFER: usize = 64 * 1024;
/// The idle timeout of a connection, slightly longer than that of typical clients.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The size that HTTP/2 adds to each field of a header list (RFC 9113 §6.5.2).
const FIELD_OVERHEAD: usize = 32;

/// Returns `SETTINGS_MAX_HEADER_LIST_SIZE`. It is above the configured limits, so that the proxy
/// rejects a request itself and can give the reason. Far beyond this size `h2` closes the whole
/// connection, so between sidecars it allows for a peer with other limits, for the fields that
/// sidecars add, and for Huffman coding, which can inflate a value 3.5 times.
fn max_header_list_size(limits: &HttpLimits, is_sidecar: bool) -> u32 {
    let fields = limits.max_headers * FIELD_OVERHEAD as u32;
    if is_sidecar {
        let default = HttpLimits::default().max_header_bytes;
        4 * limits.max_header_bytes.max(default) + fields
    } else {
        2 * limits.max_header_bytes + fields
    }
}
