//! The sidecar proxy, which carries a workload's inbound and outbound connections over mTLS, and
//! the agent, which supports an Envoy or a proxyless gRPC application.
//!
//! Modules are listed leaves first, and each uses only those above it. The data path and the node
//! daemon have their own crates, in the folders beside `src`.

mod xds;
mod servers;

pub mod app;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
