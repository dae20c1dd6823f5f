//! HTTP as the proxy sees it: one form of request and response for HTTP/1, HTTP/2 and `maille/1`, and what is done to them.
//!
//! Inside, an upgrade is an exchange whose bodies are the bytes of the new protocol: the request carries `Upgrade`, the
//! response is 101 (or 2xx to a CONNECT). Each server and client here translates that to and from its own wire.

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
pub use client::Application;
pub use connection_auth::Login;
pub use cors::{CrossOrigin, preflight};
pub use exchange::exchange;
pub use failure::{Asked, Failure, Unserved};
pub use h1::{ReadError, reject_connection, serve_http1};
pub use handler::Handler;
pub use headers::{
    FORWARDED_CLIENT, FORWARDED_FOR, append_forwarded_for, change, clean_response, forget_caller,
    forget_hops, is_grpc,
};
pub use interim::Interim;
pub use large_heads::HeadReservation;
pub use matching::{is_target, select};
pub use mesh::{Arrival, ClientIp, Kind, Recipient, arrive};
pub use replay::Replay;
pub use response_guard::{Waiting, Watch};
pub use retry::{backoff, grpc_status, is_gateway_error, retriable_status, worth_retrying};
pub use rewrite::{redirect, rewrite};
pub use serve::{answer, respond_with, serve_http2};
pub use tee::{BodyCopy, Uncopied};
pub use tunnel::{TunnelError, tunnel};
pub use upgrade::Upgrade;
