//! Core v1 `Service`: a name, a selector and ports. It has a virtual IP, and its endpoints are the
//! workloads that match the selector.

pub mod exposure;
pub mod kubernetes_only;

use std::{collections::BTreeMap, net::IpAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Exposure, KubernetesOnly, StringFormat, is_default, labels, ordered};

/// A named set of workloads. A Service has one virtual IP per address family and the DNS name
/// `<service>.<namespace>.mesh`. Its endpoints are the workloads in its namespace that match its
/// selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ServiceSpec {
    /// The Service type. `ClusterIP` is a virtual IP inside the mesh. `NodePort` and `LoadBalancer`
    /// are treated the same, with a warning. Default: `ClusterIP`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub service_type: ServiceType,
    /// Labels that a workload must have to be an endpoint. Default: none (the Service has no
    /// endpoints).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub selector: BTreeMap<String, String>,
    /// The ports of the Service. At least one is required.
    #[schemars(length(min = 1))]
    pub ports: Vec<ServicePort>,
    /// The cluster IPs from Kubernetes, in addition to the mesh's virtual IPs. Users do not set
    /// them.
    #[serde(rename = "clusterIPs", default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub cluster_ips: Vec<IpAddr>,
    /// Whether unhealthy endpoints receive traffic too. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub publish_not_ready_addresses: bool,
    /// `ClientIP` sends all traffic from one client address to the same endpoint, like the
    /// `ringHash` balancer. A `TrafficPolicy` that sets a balancer takes precedence.
    /// Default: `None`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_affinity: SessionAffinity,
    /// Locality preference. `PreferSameZone` prefers endpoints in the client's zone.
    /// `PreferSameNode` prefers the client's Kubernetes node, then its zone. `PreferClose` is the
    /// older name of `PreferSameZone`. Default: only clients on hosts prefer their region.
    #[serde(default, skip_serializing_if = "is_default")]
    pub traffic_distribution: Option<TrafficDistribution>,
    /// Which endpoints a client may use. Only Kubernetes Services have it, because only pods have
    /// nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// A Kubernetes Service's addresses other than its cluster IPs. Users do not set it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub exposure: Exposure,
    /// What a Kubernetes Service has besides. Users do not set it.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub kubernetes_only: KubernetesOnly,
}

impl ServiceSpec {
    /// Returns the port with this number.
    pub fn port(&self, number: u16) -> Option<&ServicePort> {
        self.ports.iter().find(|port| port.port == number)
    }
}

/// Whether a client sticks to one endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SessionAffinity {
    /// No affinity.
    #[default]
    None,
    /// Affinity by the client's IP address.
    ClientIP,
}

/// A locality preference. Other endpoints get the traffic that the preferred ones cannot take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// A virtual IP inside the mesh.
    #[default]
    ClusterIP,
}

/// One port of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ServicePort {
    /// The port name. Required if the Service has several ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The port that the workload listens on: a number, or a port name that the workload defines.
    /// Default: same as `port`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_port: Option<PortRef>,
    /// The application protocol. Set `tcp` for protocols in which the server speaks first. Any
    /// other value is ignored with a warning. Default: detected automatically.
    #[serde(default, skip_serializing_if = "is_default")]
    pub app_protocol: Option<AppProtocol>,
    /// The transport protocol. `UDP` and `SCTP` ports are ignored with a warning. Default: `TCP`.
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TransportProtocol {
    /// The only protocol that the mesh carries.
    #[default]
    #[serde(rename = "TCP")]
    Tcp,
}

/// A port by number or by the name that the workload gives it.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(untagged)]
pub enum PortRef {
    Number(u16),
    Name(String),
}

/// An application protocol that a port may declare. Some protocols have several names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AppProtocol {
    /// HTTP/1.
    Http,
    /// HTTP/2 with prior knowledge.
    Http2,
    /// gRPC.
    Grpc,
    /// Opaque bytes, server-first protocols included.
    Tcp,
    /// The application's own TLS.
    Tls,
    /// The application's own TLS.
    Https,
    /// HTTP/2 with prior knowledge, as Kubernetes names it.
    #[serde(rename = "kubernetes.io/h2c")]
    H2c,
    /// HTTP/1 with an upgrade to WebSocket.
    #[serde(rename = "kubernetes.io/ws")]
    WebSocket,
    /// The application's own TLS.
    #[serde(rename = "kubernetes.io/wss")]
    SecureWebSocket,
}

impl AppProtocol {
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
