//! The admin and metrics HTTP servers, for operators, probes and scrapers.
//!
//! The admin port is loopback only and exposes no secrets. On a host, only root and the process's
//! own user can make changes through it. The metrics port listens on all addresses and serves only
//! readiness, liveness and metrics.

mod certificates;
mod destination;
mod envoy;
mod envoy_config;
mod http;
mod pages;
mod status_metrics;
#[cfg(test)]
mod tests;

pub(crate) use envoy::EnvoyScraper;
pub(crate) use envoy_config::EnvoyConfigReader;
pub(crate) use http::bind;
pub(crate) use pages::{Admin, AdminScope, AdminWorkload, AdminWorkloads};
