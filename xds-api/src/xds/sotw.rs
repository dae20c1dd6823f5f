//! State-of-the-world xDS: the server state machine in this variant.
//!
//! Create a stream with [`Server::state_of_the_world`]. [`Server::to_delta`] converts each request
//! to a delta request, and the rest is shared with delta streams. There is no client, because the
//! native proxy uses delta.

mod to_delta;

pub use crate::xds::server::{AckResult, Request, RequestError, Response, Server, View};
