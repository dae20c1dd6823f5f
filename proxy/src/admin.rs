//! What an operator on the host, a prober and a scraper ask. Administration is loopback only and holds no secret, and on a host
//! only root and the process's own user change something by it; the metrics port is on every address and serves readiness,
//! liveness and metrics alone.

mod certificates;
mod dump;
mod envoy;
mod http;
mod pages;
mod status_metrics;
#[cfg(test)]
mod tests;

pub use envoy::EnvoyScraper;
pub use http::{BindError, bind};
pub use pages::{Admin, AdminScope, AdminWorkload, AdminWorkloads};
