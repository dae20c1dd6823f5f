//! The `node` section, which the node daemon adds to the configuration of the proxies that it runs.

use super::values;
use maille_process::config::FieldReader;
use serde::Serialize;
use std::net::IpAddr;
use std::time::Duration;

/// The settings of a proxy that runs outside its pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeProxyConfig {
    /// The addresses from which the kubelet probes the pod.
    pub addresses: Vec<IpAddr>,
    /// How long connections stay open after another proxy has taken over.
    #[serde(serialize_with = "values::duration_text")]
    pub drain_timeout: Duration,
}

impl NodeProxyConfig {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        fields.require("drainTimeout");
        let addresses = fields.strings("addresses").unwrap_or_default();
        let drain_timeout = fields.duration("drainTimeout", Duration::ZERO..=Duration::MAX);
        fields.finish();
        Self {
            addresses,
            drain_timeout: drain_timeout.unwrap_or_default(),
        }
    }
}
