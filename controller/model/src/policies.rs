//! The policies that apply to some traffic, and the state that they need.

pub(super) mod backend_tls;
pub mod egress;
pub(crate) mod auth;
mod blanket;
pub mod defaults;
pub mod displacement;
pub(super) mod fault_expiry;
pub mod extension;
pub mod failover;
pub mod handover;
pub mod hops;
pub(crate) mod index;
pub mod key_sets;
mod mesh_wide;
pub mod policy_attachment;
pub mod precedence;
pub mod protective;
pub(super) mod rate_limits;
mod retries;
pub mod rule_match;
mod selection;
pub mod server_policy;
mod undeclared_ports;
