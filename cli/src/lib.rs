//! The `maille` CLI, including `maille dev`, which runs a complete mesh on one machine.
//!
//! Modules are listed leaves first, and each uses only those above it. The CLI contains no
//! controller, proxy or init code: it uses the admin API, and starts the other binaries from its
//! own directory.

pub mod failure;
mod json;
pub mod printer;
pub mod proto_yaml;
mod retry;
mod signals;
mod suggest;
mod terminal;

pub mod args;
pub mod template;

pub mod chart;
pub mod inject;
pub mod kubernetes;

pub mod cluster;
mod convergence;
mod objects;
mod traffic;
mod dashboard;

pub mod binaries;
pub mod http_client;
pub mod plugin;

pub mod agent;
pub mod envoy;
pub mod grpc;

pub mod dev;

pub mod commands;
