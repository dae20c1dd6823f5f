//! The admin API, served over mTLS and on a root-only local socket. It uses the peer CA, so that it
//! works without a quorum.
//!
//! Each group of RPCs has its own file. Small backend traits decouple this module from the
//! components that it calls.

mod principal;
mod authority;
mod budget;
mod client_status;
mod cluster;
mod documents;
mod backends;
mod enforcement;
mod health;
mod listen;
mod local;
mod node_matcher;
mod objects;
mod revocations;
mod mixed_files;
mod ownership;
mod permissions;
mod rollouts;
mod rotation;
mod read_batcher;
mod secrets;
mod server;
mod strict_ports;
mod tap;
mod tokens;
mod unhealthy;
mod unknown_identity;
mod validate;
mod view;

pub use backends::{ChunkStream, ClusterBackend, ObjectBackend};
pub use client_status::ClientStatusService;
pub use cluster::RaftClusterBackend;
pub use listen::{AdminListeners, AdminServices, serve};
pub use objects::{MeshObjects, StateReader};
pub use principal::{Authenticator, Principal};
pub use server::{AdminBackends, AdminService};

#[cfg(test)]
mod tests;
