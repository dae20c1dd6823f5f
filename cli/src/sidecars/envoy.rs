//! Envoy as a sidecar: its bootstrap config, and the process supervision of `maille envoy run`.

pub(crate) mod arguments;
pub(crate) mod bootstrap;
pub(crate) mod child;
pub(crate) mod run;
