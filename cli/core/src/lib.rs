//! The parts that the crates of the CLI share: errors, output, and the clients of the controllers
//! and of Kubernetes.
//!
//! Modules are listed leaves first, and each uses only those above it.

pub mod failure;
pub mod util;
pub mod printer;
pub mod args;

pub mod kubernetes;
pub mod cluster;
pub mod traffic;
pub mod explanation;

pub mod sidecars;
