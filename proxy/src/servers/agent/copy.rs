//! The agent's copy of the configuration that its Envoy or gRPC app has acknowledged.
//!
//! `record` fills the copy from the relayed streams, and `disk` lets it outlive the agent. During
//! an outage, `offline` serves it to a client that has no configuration. While no client subscribes
//! to a part of it, `stand_in` keeps that part current, or discards it.

mod messages;
mod store;
mod disk;
mod shared;
mod offline;
mod record;
mod stand_in;
#[cfg(test)]
mod tests;

pub(super) use messages::{RequestBody, ads_variant};
pub(super) use offline::{Offline, OfflineCall};
pub(super) use record::Recording;
pub(crate) use shared::SharedCopy;
pub(crate) use stand_in::StandIn;
