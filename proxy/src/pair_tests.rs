//! A pair of proxies on the loopback, end to end: what the application sees, and what the client gets.

mod access_log;
mod client_address;
mod differential;
mod failures;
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
mod revisions;
mod revocation;
mod routes;
mod multi_workload;
mod stalls;
mod multiplexing;
