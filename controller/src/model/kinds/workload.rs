//! `Workload`: an application on a host. Its labels are merged with those of the registered
//! instance of the same name.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{AccessLog, AppProtocol, Kind, Object, Spec, is_default};

/// A `Workload` object.
pub type Workload = Object<WorkloadSpec>;

/// The spec of a `Workload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WorkloadSpec {
    /// Plaintext addresses, used while no sidecar is registered. If empty, it is reachable only
    /// through a sidecar.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Vec<IpAddr>,
    /// The ports that it listens on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<WorkloadPort>,
    /// The last segment of its identity. Defaults to `default`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_account: Option<String>,
    /// `<region>` or `<region>/<zone>`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub locality: String,
    /// Explicit listeners on which its sidecar accepts traffic for Services.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upstreams: Vec<Upstream>,
    /// The access log format for inbound traffic. Defaults to that of `MeshSettings`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access_log: Option<AccessLog>,
}

impl Spec for WorkloadSpec {
    const KIND: Kind = Kind::Workload;
}

/// A port of a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WorkloadPort {
    /// The name that a Service's `targetPort` may refer to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: String,
    /// The port number.
    pub port: u16,
    /// The application protocol. It is detected if unset.
    #[serde(default, skip_serializing_if = "is_default")]
    pub app_protocol: Option<AppProtocol>,
}

/// An explicit listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Upstream {
    /// A loopback address of the host, and a port.
    pub listen: SocketAddr,
    /// The Service port that the listener forwards to.
    pub service: UpstreamService,
}

/// A port of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UpstreamService {
    /// The service's name.
    pub name: String,
    /// The Service's namespace. Defaults to the workload's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    /// A port of that service.
    pub port: u16,
}
