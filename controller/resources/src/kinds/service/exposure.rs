//! The addresses that Kubernetes gives a Service for clients outside the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::kinds::is_default;

/// The external addresses and node ports of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Exposure {
    /// External IPs and load balancer IPs. They use the Service's own ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: BTreeSet<IpAddr>,
    /// The Service port that each node port maps to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node_ports: BTreeMap<u16, u16>,
}
