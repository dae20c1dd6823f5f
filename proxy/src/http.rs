//! HTTP proxying: one request and response representation for HTTP/1, HTTP/2 and `maille/1`, with
//! its clients, servers and filters.
//!
//! Internally, an upgrade is an exchange whose bodies carry the bytes of the new protocol. The
//! request has `Upgrade`, and the response is 101 (or 2xx to a CONNECT). Each server and client
//! converts this to and from its wire format.

mod admission;
mod client;
mod body;
mod tee;
mod cors;
mod exchange;
mod failure;
mod h1;
mod handler;
mod headers;
mod interim;
mod large_heads;
mod connection_auth;
mod matching;
mod mesh;
mod pool;
mod replay;
mod retry;
mod rewrite;
mod serve;
mod tunnel;
mod upgrade;
mod response_guard;

pub use admission::SharedSlots;
pub use body::{Body, BodyError};
pub use client::HttpClient;
pub use connection_auth::ConnectionAuth;
pub use cors::{CorsRequest, preflight};
pub use exchange::exchange;
pub use failure::{ExchangeError, Failure, ResponseStyle};
pub use h1::{ReadError, reject_connection, serve_http1};
pub use handler::Handler;
pub use headers::{
    FORWARDED_CLIENT_CERT, FORWARDED_FOR, append_forwarded_for, apply_header_changes, is_grpc,
    strip_hop_by_hop, strip_response_hop_by_hop, strip_xfcc,
};
pub use interim::Interim;
pub use large_heads::HeadReservation;
pub use matching::{is_valid_target, select_route};
pub use mesh::{ClientIp, Recipient, StreamInfo, StreamKind, restore_request};
pub use replay::RetryBody;
pub use response_guard::{PendingRequest, ResponseGuard};
pub use retry::{backoff, grpc_status, is_gateway_error, is_retriable_grpc_status, should_retry};
pub use rewrite::{redirect, rewrite};
pub use serve::{send_final_response, serve_http2, serve_request};
pub use tee::{BodyCopy, CopyError};
pub use tunnel::{TunnelError, tunnel};
pub use upgrade::Upgrade;
