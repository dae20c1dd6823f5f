//! Maille's control plane: a Raft cluster that replicates the mesh state, stores the sealed CA key,
//! and serves xDS.
//!
//! Modules are listed leaves first, and each uses only those above it. `model` is independent of
//! xDS and Raft. openraft appears only under `raft`, sled only under `store`, and kube only under
//! `k8s`.

pub mod supervise;
mod connection_limit;
pub mod telemetry;
mod backoff;
pub mod rate_limit;
pub mod quota;
mod shares;
pub mod health;
pub mod model;
pub mod manifest;
mod capabilities;
pub mod config;
pub mod store;
pub mod consensus;
pub mod pki;
pub mod tls;
pub mod audit;
pub mod peer_ca;
pub mod raft;
pub mod identity;
pub mod registration;
pub mod jwks;
pub mod k8s;
pub mod admission;
pub mod traffic;
pub mod xds;
pub mod fleet;
pub mod admin;
pub mod app;
