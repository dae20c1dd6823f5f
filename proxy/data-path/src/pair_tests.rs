//! End-to-end tests of a client proxy and a server proxy on loopback.
#![allow(clippy::unwrap_used)]

mod access_log;
mod client_address;
mod differential;
mod failures;
mod faults;
mod interop;
mod interop_endpoints;
mod http1;
mod http2;
mod idle;
mod limits;
mod connection_auth;
mod mirrors;
mod opaque;
mod policy;
mod retries;
mod revocation;
mod routes;
mod multi_workload;
mod stalls;
mod spans;
mod multiplexing;
