//! Delta xDS: the client state machine, and the server's in this variant.
//!
//! Neither reads a clock or performs I/O. Both follow the xDS protocol specification. Test names
//! carry the numbers of Maille's own list of its rules (transport, versions, subscriptions,
//! contents and order, reconnection).

mod client;

pub use crate::conversation::{Refusal, Request, Response, Server, Verdict, View};
pub use client::{Arrived, Client, Received, Rejected};
