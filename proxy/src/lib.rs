//! The sidecar proxy, which carries a workload's inbound and outbound connections over mTLS, and
//! the agent, which supports an Envoy or a proxyless gRPC application.
//!
//! Modules are listed leaves first, here and in each folder that only groups modules. A module uses
//! only those above it. This crate does not depend on Raft, the model or the admin API.

mod model;
mod util;
pub mod config;
mod telemetry;
mod control_plane;
mod protocol;
mod data_path;
mod xds;
mod servers;
pub mod node;

pub mod app;

pub use util::{handover, net::FdStore};

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;

#[cfg(test)]
mod testing;
