//! The external services that workloads reach through a gateway.

use super::GatewayPolicy;
use crate::serialize::readable;
use crate::snapshot::{ExternalCluster, HostSource};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// One port of an external service, at its gateway.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EgressService {
    /// The name of the workloads' cluster.
    pub name: Arc<str>,
    /// The port that applications connect to.
    pub port: u16,
    /// How the workload's proxy has learnt the host.
    pub host_source: HostSource,
    /// The only servers that the gateway connects to.
    pub servers: Arc<ExternalCluster>,
    /// The timeout for a connection to them.
    #[serde(serialize_with = "readable")]
    pub connect_timeout: Duration,
    /// The policies, which also deny the namespaces that the Gateway does not admit.
    pub policy: Arc<GatewayPolicy>,
}

impl EgressService {
    /// Returns whether the service lists a normalized host.
    pub fn lists(&self, host: &str) -> bool {
        self.servers.hosts.specificity(host).is_some()
    }
}
