//! Queries to a running agent, and the process supervision of `maille envoy run`.

pub(crate) mod account;
mod child;
pub(crate) mod envoy;
