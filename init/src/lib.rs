//! Redirects a host's or a pod's traffic to the sidecar. The rules are planned as values, rendered
//! for iptables or nftables, and installed in one transaction per table. Then the process exits.
//!
//! Modules, leaves first; each uses only those above it. Absent: the mesh, xDS, the API server. Nothing stays running but what watches
//! over a node's plugin (`cni::node`), and what waits for a proxy until that is ready (`ready`).

pub mod error;

pub mod plan;

pub mod render;

pub mod nftables;

pub mod args;

pub mod system;

pub mod check;

pub mod policy;

pub mod firewall;

pub mod verify;

pub mod ready;

pub mod apply;

pub mod cni;
