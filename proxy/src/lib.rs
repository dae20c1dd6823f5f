//! The sidecar proxy, which carries a workload's inbound and outbound connections over mTLS, and
//! the agent, which supports an Envoy or a proxyless gRPC application.
//!
//! Modules are listed leaves first, and a module uses only those above it. This crate does not
//! depend on Raft, the model or the admin API.

pub mod backoff;
pub mod rate_limit;
pub mod supervise;
pub mod config;
pub mod telemetry;
pub mod drain;
pub mod files;
pub mod dns_client;
pub mod control_plane;
mod serialize;
pub mod matcher;
pub mod filter;
pub mod jwt;
pub mod snapshot;
pub mod metrics;
pub mod trace;
pub mod record;
pub mod access_log;
pub mod traffic;
pub mod recorder;
pub mod identity;
pub mod net;
pub mod handover;
pub mod http1;
pub mod policy;
pub mod limiter;
pub mod tls;
pub mod transport;
pub mod balance;
pub mod tcp;
pub mod detect;
pub mod http;
pub mod shared;
pub mod router;
pub mod trace_export;
pub mod inbound;
pub mod outbound;
pub mod gateway;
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
