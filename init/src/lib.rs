//! Redirects a host's or a pod's traffic to the sidecar. The rules are planned as values, rendered
//! for iptables or nftables, and installed in one transaction per table. Then the process exits.
//!
//! Modules are listed leaves first, and each uses only those above it. The crate does not talk to
//! the mesh, xDS or the API server. Only the CNI installer (`cni::installer`), the wait for the
//! proxy's readiness (`ready`) and a host's watcher (`watch`) keep running.

pub mod plan;

pub mod error;
mod netlink;
pub mod nftables;
pub mod render;
mod routing;

pub mod namespace;
pub mod sandbox;
pub mod args;
mod proxy_config;
pub mod system;

pub mod check;
pub mod policy;
pub mod sockets;

pub mod firewall;
pub mod interception;
pub mod ready;
pub mod verify;

pub mod apply;
pub mod cni;
pub mod watch;
