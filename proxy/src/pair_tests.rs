//! A pair of proxies on the loopback, end to end: what the application sees, and what the client gets.

mod access_log;
mod client_address;
mod differential;
mod failures;
mod foreign;
mod foreign_endpoints;
mod http1;
mod http2;
mod idle;
mod limits;
mod logins;
mod mirrors;
mod opaque;
mod policy;
mod retries;
mod revisions;
mod revocation;
mod routes;
mod several;
mod silence;
mod together;
