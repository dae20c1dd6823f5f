//! Delta xDS: the client state machine, and the server's in this variant.
//!
//! Neither reads a clock or performs I/O. Both follow the xDS protocol specification. Test names
//! carry the numbers of Maille's own list of its rules (transport, versions, subscriptions,
//! contents and order, reconnection).

mod client;

pub use crate::xds::server::{AckResult, Request, RequestError, Response, Server, View};
pub use client::{Client, Received, ReceivedResource, Rejected};

#[deprecated = "use `ReceivedResource`"]
pub type Arrived = ReceivedResource;
#[deprecated = "use `AckResult`"]
pub use self::AckResult as Verdict;
#[deprecated = "use `RequestError`"]
pub use self::RequestError as Refusal;
