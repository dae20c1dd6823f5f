//! The xDS client: subscribes to resources, translates them, and publishes and persists snapshots.
//!
//! `state` is a pure state machine that turns responses into requests and snapshots. `client` is
//! the task that drives it, `stream` does IO with timeouts, and `reporting` sends load reports
//! (`lrs`) and traffic statistics (`traffic`). The last config is cached on disk (`persist` decides
//! when), and stays in effect while the control plane is unreachable. `gateway` adds the
//! resources and private keys of an ingress gateway.

mod client;
mod resolver;
mod disk;
mod subscriptions;
mod deferred_ack;
mod publish;
mod key_file;
mod gateway;
mod client_keys;
mod lrs;
mod key_refresh;
mod traffic;
mod shares;
mod reporting;
mod persist;
mod preload;
mod state;
mod stream;
#[cfg(test)]
pub(crate) mod tests;
mod workload;

pub(crate) use client::{XdsSettings, start};
pub(crate) use client_keys::ClientKeyFetcher;
pub(crate) use gateway::KeyBackup;
pub(crate) use key_refresh::start_key_refresh;
pub(crate) use reporting::{ReportSources, start_reporting};
pub(crate) use resolver::{XdsHandle, XdsLookup, XdsStatus};
pub(crate) use workload::WorkloadInfo;
