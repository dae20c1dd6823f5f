//! The admin API: over mutual TLS of the peers' CA, so that it answers without a quorum, and on a root-only local socket.
//!
//! One file per family of calls. What they need of the parts below stands in small traits, so that this module names none of them.

mod principal;
mod authority;
mod budget;
mod client_status;
mod cluster;
mod documents;
mod backends;
mod health;
mod listen;
mod local;
mod node_matcher;
mod objects;
mod revocations;
mod permissions;
mod rollouts;
mod rotation;
mod read_batcher;
mod server;
mod strict_ports;
mod tokens;
mod unhealthy;
mod unknown_identity;
mod validate;
mod view;

pub use backends::{
    ChunkStream, ClientsBackend, ClusterBackend, NamespaceFilter, NodeFilter, ObjectBackend,
};
pub use client_status::ClientStatusService;
pub use cluster::RaftClusterBackend;
pub use listen::{AdminListeners, AdminServices, serve};
pub use objects::{MeshObjects, ReadView, StateReader};
pub use principal::{Authenticator, Principal};
pub use server::{AdminBackends, AdminService};

#[cfg(test)]
mod tests;
