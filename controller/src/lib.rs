//! Maille's control plane: a Raft cluster that replicates the mesh state, stores the sealed CA key,
//! and serves xDS.
//!
//! Modules are listed leaves first, and each uses only those above it. The state machine, Raft,
//! Kubernetes and xDS have their own crates, in the folders beside `src`.

mod overload;
mod fleet;
mod acme;
mod port_protection;
mod node;
mod peering;
mod secrets;
mod admin;
pub mod app;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
