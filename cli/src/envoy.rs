//! Envoy as a sidecar: its bootstrap config, and the process supervision of `maille envoy run`.

pub mod arguments;
pub mod bootstrap;
pub mod child;
pub mod run;
