//! The admin API: over mutual TLS of the peers' CA, so that it answers without a quorum, and on a root-only local socket.
//!
//! One file per family of calls. What they need of the parts below stands in small traits, so that this module names none of them.

mod author;
mod authority;
mod budget;
mod client_status;
mod cluster;
mod documents;
mod families;
mod health;
mod listen;
mod local;
mod nodes;
mod objects;
mod revocations;
mod rights;
mod rollouts;
mod rotation;
mod shared_read;
mod server;
mod strict_ports;
mod tokens;
mod unhealthy;
mod unknown_identity;
mod validate;
mod view;

pub use author::{Author, Callers};
pub use client_status::ClientStatusService;
pub use cluster::Cluster;
pub use families::{Choice, ChunkStream, Clients, ClusterCalls, Objects, Sight};
pub use listen::{Listening, Services, serve};
pub use objects::{MeshObjects, ReadView, Reads};
pub use server::{AdminService, Families};

#[cfg(test)]
mod tests;
