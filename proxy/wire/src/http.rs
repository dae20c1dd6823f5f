//! HTTP proxying: one request and response representation for HTTP/1, HTTP/2 and `maille/1`, with
//! its clients and servers.
//!
//! Internally, an upgrade is an exchange whose bodies carry the bytes of the new protocol. The
//! request has `Upgrade`, and the response is 101 (or 2xx to a CONNECT). Each server and client
//! converts this to and from its wire format.

mod admission;
mod client;
mod client_watch;
mod body;
mod failure;
mod h1;
mod handler;
mod headers;
mod host;
mod interim;
mod large_heads;
mod connection_auth;
mod stream_target;
mod mesh;
mod serve;
mod upgrade;

pub use admission::SharedSlots;
pub use body::compress::{CompressedBody, Encoder};
pub use body::guard::{ExchangeResources, ResponseGuard};
pub use body::limits::{PauseLimitedBody, RequestLimits};
pub use body::replay::RetryBody;
pub use body::revocation::Revocable;
pub use body::tee::{BodyCopy, CopyError};
pub use body::{Body, BodyError};
pub use client::HttpClient;
pub use client::exchange::exchange;
pub use client::tunnel::{TunnelError, tunnel};
pub use client_watch::{BodyRole, BodyWatch, ClientTimeout, ClientWatch};
pub use connection_auth::ConnectionAuth;
pub use failure::{
    ERROR_HEADER, ExchangeError, Failure, ResponseStyle, failure_response, filter_response,
    reported_by_server, reset_reason,
};
pub use h1::{reject_connection, serve_http1};
pub use handler::{Handler, is_valid_target};
pub use headers::{
    FORWARDED_CLIENT_CERT, LINKERD_CLIENT_ID, grpc_status, is_grpc, strip_hop_by_hop,
    strip_identity_headers, strip_response_hop_by_hop,
};
pub use host::{authority_host, request_host};
pub use interim::Interim;
pub use large_heads::HeadReservation;
pub use mesh::{Recipient, StreamInfo, StreamKind, restore_request};
pub use serve::{send_final_response, serve_http2, serve_request};
pub use stream_target::{EgressTarget, StreamTarget};
pub use upgrade::Upgrade;

/// A request on its way through the proxy. Each `async fn` that takes a value reserves space for it
/// up to twice, so without the box most of a request's future would be unused copies.
pub type BoxedRequest = Box<http::Request<Body>>;
