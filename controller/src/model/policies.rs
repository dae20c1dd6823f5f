//! The policies that apply to some traffic, and the state that they need.

pub(super) mod backend_tls;
pub(crate) mod egress;
pub(crate) mod auth;
pub(crate) mod displacement;
pub(super) mod fault_expiry;
pub(crate) mod extension;
pub(crate) mod handover;
pub(crate) mod hops;
pub(crate) mod key_sets;
pub(crate) mod policy_attachment;
pub(crate) mod precedence;
pub(crate) mod protective;
pub(super) mod rate_limits;
mod requests;
pub(crate) mod rule_match;
pub(crate) mod server_policy;
