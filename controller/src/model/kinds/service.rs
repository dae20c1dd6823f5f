//! Core v1 `Service`: a name, a selector and ports. It has a virtual IP, and its endpoints are the
//! workloads that match the selector.

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::{Exposure, Kind, Object, Spec, is_default};

/// A `Service` object.
pub type Service = Object<ServiceSpec>;

/// The spec of a `Service`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServiceSpec {
    /// Accepted because every exported Service has it. Only one type is supported.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub service_type: ServiceType,
    /// Labels that an instance must have. Empty selects nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: BTreeMap<String, String>,
    /// At least one port.
    pub ports: Vec<ServicePort>,
    /// The cluster IPs from Kubernetes, in addition to the mesh's virtual IPs. Users do not set
    /// them.
    #[serde(rename = "clusterIPs", default, skip_serializing_if = "is_default")]
    pub cluster_ips: Vec<IpAddr>,
    /// Whether endpoints that are not ready receive traffic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub publish_not_ready_addresses: bool,
    /// Session affinity, unless a `TrafficPolicy` sets a balancer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_affinity: SessionAffinity,
    /// Which endpoints are preferred.
    #[serde(default, skip_serializing_if = "is_default")]
    pub traffic_distribution: Option<TrafficDistribution>,
    /// Which endpoints a client may use. Only Kubernetes Services have it, because only pods have
    /// nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// A Kubernetes Service's addresses other than its cluster IPs. Users do not set it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exposure: Exposure,
}

impl Spec for ServiceSpec {
    const KIND: Kind = Kind::Service;
}

impl ServiceSpec {
    /// Returns the port with this number.
    pub fn port(&self, number: u16) -> Option<&ServicePort> {
        self.ports.iter().find(|port| port.port == number)
    }
}

/// Whether a client sticks to one endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionAffinity {
    /// No affinity.
    #[default]
    None,
    /// Affinity by the client's IP address.
    ClientIP,
}

/// A locality preference. Other endpoints get the traffic that the preferred ones cannot take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficDistribution {
    /// The older name of `PreferSameZone`.
    PreferClose,
    /// Prefers the client's zone, then its region.
    PreferSameZone,
    /// Prefers the client's node, then acts like `PreferSameZone`.
    PreferSameNode,
}

/// Which endpoints a client may call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InternalTrafficPolicy {
    /// All endpoints.
    #[default]
    Cluster,
    /// Only the endpoints on the client's node, even if there are none.
    Local,
}

/// How a Service is exposed. The mesh supports only a virtual IP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceType {
    /// A virtual IP inside the mesh.
    #[default]
    ClusterIP,
}

/// One port of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServicePort {
    /// The name, which may be empty if the Service has only one port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The port that endpoints listen on. Defaults to `port`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_port: Option<PortRef>,
    /// The application protocol. It is detected if unset.
    #[serde(default, skip_serializing_if = "is_default")]
    pub app_protocol: Option<AppProtocol>,
    /// The transport protocol, which is always TCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: TransportProtocol,
}

impl ServicePort {
    /// Returns the target port, with the default applied.
    pub fn target(&self) -> PortRef {
        self.target_port
            .clone()
            .unwrap_or(PortRef::Number(self.port))
    }
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransportProtocol {
    /// The only protocol that the mesh carries.
    #[default]
    #[serde(rename = "TCP")]
    Tcp,
}

/// A port by number or by the name that the workload gives it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum PortRef {
    Number(u16),
    Name(String),
}

/// An application protocol that a port may declare. Some protocols have several names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppProtocol {
    /// HTTP/1.
    #[serde(rename = "http")]
    Http,
    /// HTTP/1 with an upgrade to WebSocket.
    #[serde(rename = "kubernetes.io/ws")]
    WebSocket,
    /// HTTP/2 with prior knowledge.
    #[serde(rename = "http2")]
    Http2,
    /// HTTP/2 with prior knowledge, as Kubernetes names it.
    #[serde(rename = "kubernetes.io/h2c")]
    H2c,
    /// gRPC.
    #[serde(rename = "grpc")]
    Grpc,
    /// Opaque bytes, server-first protocols included.
    #[serde(rename = "tcp")]
    Tcp,
    /// The application's own TLS.
    #[serde(rename = "tls")]
    Tls,
    /// The application's own TLS.
    #[serde(rename = "https")]
    Https,
    /// The application's own TLS.
    #[serde(rename = "kubernetes.io/wss")]
    SecureWebSocket,
}

impl AppProtocol {
    /// Every spelling, for messages and the reference.
    pub const NAMES: [&str; 9] = [
        "http",
        "http2",
        "grpc",
        "tcp",
        "tls",
        "https",
        "kubernetes.io/h2c",
        "kubernetes.io/ws",
        "kubernetes.io/wss",
    ];

    /// Returns whether the proxy handles the traffic as HTTP requests.
    pub const fn is_http(self) -> bool {
        matches!(
            self,
            Self::Http | Self::WebSocket | Self::Http2 | Self::H2c | Self::Grpc
        )
    }

    /// Returns whether connections start with the application's own TLS.
    pub const fn is_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Https | Self::SecureWebSocket)
    }
}
