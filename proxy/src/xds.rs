//! The conversation with the control plane: asks, translates, publishes, remembers.
//!
//! `state` is pure: responses in, requests and snapshots out. `client` is the task around it, `stream` what it says and hears in time, `reports` tells a
//! controller what was called. What was told last is kept on disk (`saving` says when), and stays in force while the control plane is silent.

mod client;
mod resolver;
mod disk;
mod subscriptions;
mod deferred_ack;
mod publish;
mod lrs;
mod persist;
mod state;
mod stream;
#[cfg(test)]
pub(crate) mod tests;
mod translate;
mod workload;

pub use client::{XdsSettings, start};
pub use lrs::start_load_reports;
pub use resolver::{XdsHandle, XdsLookup, XdsStatus};
pub use workload::WorkloadInfo;
