//! The xDS clients of all controllers. Each controller holds only its own streams and load reports,
//! in memory, so this module queries the others and merges their responses.
//!
//! `fan_out` calls every other member, and `peer_queries` defines the queries. `clients` merges the
//! responses through `convergence`, `loads` and `preview`. `traffic` does both for statistics and
//! taps. `rebalance` moves streams between controllers, also when `partition` detects that this
//! one is partitioned.

pub mod fan_out;
mod peer_queries;
mod convergence;
mod loads;
mod preview;
mod backend;
mod clients;
mod traffic;
mod partition;
mod rebalance;

pub use backend::{ClientsBackend, NamespaceFilter};
pub use clients::ClusterClients;
pub use partition::start_partition_detection;
pub use peer_queries::LocalClients;
pub use rebalance::start_rebalancing;
pub use traffic::TrafficBackend;

#[cfg(test)]
mod tests;
