//! Delta xDS: the client state machine, and the server's in this variant.
//!
//! Neither reads a clock or performs I/O. Both follow the xDS protocol specification. Test names
//! carry the numbers of Maille's own list of its rules (transport, versions, subscriptions,
//! contents and order, reconnection).

mod client;

pub use crate::xds::server::{AckResult, Request, RequestError, Response, Server, View};
pub use client::{Client, Received, ReceivedResource, Rejected};
