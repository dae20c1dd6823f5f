//! The servers for the local host: DNS, the admin port, the agent of Envoy and gRPC, and the SPIFFE
//! Workload API.

mod executor;
pub(crate) mod local_socket;
pub(crate) mod dns;
pub(crate) mod admin;
pub(crate) mod agent;
pub(crate) mod workload_api;
