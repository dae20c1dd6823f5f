//! The servers for the local host: DNS, the admin port, and the agent of Envoy and gRPC.

pub(crate) mod dns;
pub(crate) mod admin;
pub(crate) mod agent;
