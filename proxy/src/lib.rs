//! The sidecar: takes the connections of one workload, in and out, and carries them over mutual TLS. And the agent: what of
//! it an Envoy or a gRPC program needs beside itself.
//!
//! Modules are listed leaves first; a module uses only modules above it. Absent: Raft, the model, the admin API.

pub mod supervise;
pub mod config;
pub mod telemetry;
pub mod drain;
pub mod files;
pub mod dns_upstream;
pub mod control_plane;
pub mod snapshot;
pub mod metrics;
pub mod access_log;
pub mod identity;
pub mod net;
pub mod detect;
pub mod http1;
pub mod policy;
pub mod tls;
pub mod transport;
pub mod balance;
pub mod tcp;
pub mod detect_io;
pub mod http;
pub mod shared;
pub mod inbound;
pub mod outbound;
pub mod xds;
pub mod dns;
pub mod health;
pub mod registration;
pub mod admin;
pub mod agent;
pub mod app;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;

#[cfg(test)]
mod fakes;
#[cfg(test)]
mod testing;

#[cfg(test)]
mod pair_tests;
