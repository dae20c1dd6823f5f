//! The xDS node identity that this proxy presents.

use proxy_control::identity::Credentials;
use xds_api::node::{LEVEL, NATIVE_AGENT, NodeInfo};

/// The workload that a proxy serves.
#[derive(Debug, Clone)]
pub(crate) struct WorkloadInfo {
    /// The workload's namespace.
    pub namespace: String,
    /// The workload's name.
    pub name: String,
    /// `<region>/<zone>`, or empty.
    pub locality: String,
}

impl WorkloadInfo {
    /// Builds the node claim, with the service account from the certificate.
    pub(crate) fn claim(&self, credentials: &Credentials) -> NodeInfo {
        let account = credentials.identity.rsplit_once("/sa/");
        NodeInfo {
            namespace: self.namespace.clone(),
            workload: self.name.clone(),
            service_account: account.map_or("", |(_, account)| account).to_owned(),
            agent: NATIVE_AGENT.to_owned(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            locality: self.locality.clone(),
            view: None,
            level: Some(LEVEL),
        }
    }
}
