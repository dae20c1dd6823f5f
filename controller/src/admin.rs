//! The admin API, served over mTLS and on a root-only local socket. It uses the peer CA, so that it
//! works without a quorum.
//!
//! Each group of RPCs has its own file. Small backend traits decouple this module from the
//! components that it calls.

mod principal;
mod authority;
mod backups;
mod client_status;
mod cluster;
mod backends;
mod usage;
mod hosts;
mod finalization;
mod enforcement;
mod health;
mod listen;
mod local;
mod objects;
mod permissions;
mod protections;
mod read_batcher;
mod peering;
mod traffic;
mod predictions;
mod server;
mod strict_ports;
mod tap;
mod unhealthy;
mod view;

pub(crate) use backends::ObjectBackend;
pub(crate) use client_status::ClientStatusService;
pub(crate) use cluster::RaftClusterBackend;
pub(crate) use finalization::count as count_pending_changes;
pub(crate) use hosts::pending::count_reported_changes;
pub(crate) use listen::{AdminListeners, AdminServices, serve};
pub(crate) use objects::MeshObjects;
pub(crate) use principal::{Authenticator, Principal};
pub(crate) use server::{AdminBackends, AdminService};

#[cfg(test)]
mod tests;
