//! The peer transport: gRPC client and server, the wire format, and the members' addresses.

mod piggyback;
pub(super) mod network;
pub(super) mod link;
pub(super) mod service;
pub(super) mod wire;
pub(super) mod addresses;
pub(super) mod discovery;
