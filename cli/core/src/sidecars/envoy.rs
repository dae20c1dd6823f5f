//! Envoy as a sidecar: its command line and its bootstrap config.

pub mod arguments;
pub mod bootstrap;
