//! Clusters and endpoints: load balancing, outlier detection and circuit breakers of one service
//! port.

use super::Protocol;
use crate::host_port::HostPort;
use crate::serialize::readable;
use serde::{Serialize, Serializer};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The load balancing algorithm.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Balancing {
    /// Two random choices over peak EWMA latency times load.
    PeakEwma,
    /// Two random choices over requests in flight.
    LeastRequest,
    /// Round robin.
    #[default]
    RoundRobin,
    /// Ring hash: the same key goes to the same endpoint while that exists.
    RingHash(HashKey),
    /// Maglev hashing: like the ring, but more even and with faster lookups.
    Maglev(HashKey),
}

impl Serialize for Balancing {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (balancing, key) = match self {
            Self::PeakEwma => ("peak ewma", None),
            Self::LeastRequest => ("least request", None),
            Self::RoundRobin => ("round robin", None),
            Self::RingHash(key) => ("ring hash", Some(key)),
            Self::Maglev(key) => ("maglev", Some(key)),
        };
        let key = key.map(|key| match key {
            HashKey::Client => "client address",
            HashKey::Header(name) => name.as_str(),
        });
        json!({ "balancing": balancing, "hashKey": key }).serialize(out)
    }
}

/// The key for consistent hashing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashKey {
    /// The client's address.
    Client,
    /// A request header's value, or the client's address if the header is missing.
    Header(http::HeaderName),
}

/// Outlier detection: when an endpoint is temporarily ejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OutlierConfig {
    /// Consecutive 5xx responses or missing responses that eject an endpoint. 0 disables this.
    pub consecutive_5xx: u32,
    /// Consecutive 502, 503, 504 or missing responses that eject an endpoint. 0 disables this.
    pub consecutive_gateway_failure: u32,
    /// How often ejected endpoints are checked.
    #[serde(serialize_with = "readable")]
    pub interval: Duration,
    /// The duration of the first ejection. The nth lasts n times as long.
    #[serde(serialize_with = "readable")]
    pub base_ejection_time: Duration,
    /// The maximum duration of an ejection.
    #[serde(serialize_with = "readable")]
    pub max_ejection_time: Duration,
    /// The maximum share of endpoints ejected at a time. One endpoint can always be ejected.
    pub max_ejection_percent: u32,
}

/// The limit on concurrent retries.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RetryBudget {
    /// The limit as a percentage of in-flight requests.
    #[serde(rename = "retryBudgetPercent")]
    pub percent: f64,
    /// The number of concurrent retries that is always allowed.
    #[serde(rename = "minRetryConcurrency")]
    pub min_concurrency: u32,
}

impl Default for RetryBudget {
    /// Returns Envoy's defaults.
    fn default() -> Self {
        Self {
            percent: 20.0,
            min_concurrency: 3,
        }
    }
}

/// The circuit breakers of one destination, counted per proxy.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLimits {
    /// Maximum connections, including opaque streams.
    pub max_connections: Option<u32>,
    /// Maximum requests that wait for a connection.
    pub max_pending_requests: Option<u32>,
    /// Maximum in-flight requests.
    pub max_requests: Option<u32>,
    /// The limit on concurrent retries.
    #[serde(flatten)]
    pub retry_budget: RetryBudget,
}

/// How one port of a service is reached (CDS).
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// `<namespace>/<service>:<port>`.
    #[serde(skip)]
    pub name: Arc<str>,
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// The service's port.
    pub port: u16,
    /// Applies separately to the TCP connection and the TLS handshake.
    #[serde(serialize_with = "readable")]
    pub connect_timeout: Duration,
    /// The timeout of an attempt after which no other endpoint would be tried. It equals
    /// `connect_timeout` if the user has set that.
    #[serde(serialize_with = "readable")]
    pub last_connect_timeout: Duration,
    /// The load balancing algorithm.
    #[serde(flatten)]
    pub balancing: Balancing,
    /// The time over which a new endpoint's share rises to its full value.
    #[serde(serialize_with = "readable", skip_serializing_if = "Option::is_none")]
    pub slow_start: Option<Duration>,
    /// If set, a hash key keeps its endpoint until it has been unused for this long.
    #[serde(serialize_with = "readable", skip_serializing_if = "Option::is_none")]
    pub affinity_timeout: Option<Duration>,
    /// Outlier detection. `None` disables it.
    pub outlier: Option<OutlierConfig>,
    /// The circuit breakers.
    pub limits: ClusterLimits,
    /// The servers of an external service, which replace the address of the only endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<Arc<super::ExternalCluster>>,
    /// The TLS that a gateway originates, if a `BackendTLSPolicy` targets the service.
    #[serde(rename = "gatewayTls", skip_serializing_if = "Option::is_none")]
    pub backend_tls: Option<Arc<super::TlsOrigination>>,
    /// Whether a sidecar originates it too, for requests to endpoints outside the mesh.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sidecars_originate_tls: bool,
    /// Whether the port is declared as HTTP/2 or gRPC. Only gateways use this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_http2: bool,
    /// Whether an opaque connection fails rather than use an unhealthy endpoint.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub opaque_needs_healthy: bool,
    /// Whether opaque connections close when their endpoint is removed or unhealthy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub closes_connections: bool,
    /// Set if the endpoints are the proxies of an egress gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress_gateway: Option<Arc<super::EgressGateway>>,
}

/// The health that an endpoint reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointHealth {
    /// The endpoint receives traffic.
    Healthy,
    /// The endpoint receives traffic only if no endpoint is healthy.
    Unhealthy,
    /// The endpoint keeps its open connections, and receives no new traffic.
    Draining,
}

/// The protocol that a meshed endpoint speaks inside mTLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MeshProtocol {
    /// `maille/1`.
    Native,
    /// The application's own protocol, for Envoy or a proxyless gRPC application.
    Plain,
}

/// How a meshed endpoint is reached.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MeshAddress {
    /// The mesh port, on the endpoint's IP address.
    pub port: u16,
    /// Whether to dial the application's port instead, unless the endpoint is on this host.
    pub dials_application_port: bool,
    /// The protocol of the mesh port.
    pub protocol: MeshProtocol,
    /// The SPIFFE ID that the endpoint must present.
    pub identity: Arc<str>,
    /// Set for an endpoint in a peered mesh.
    pub remote: Option<Arc<RemoteRoute>>,
}

/// The way to an endpoint in a peered mesh. A change replaces the endpoint's connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RemoteRoute {
    /// The lower bound on the cluster's connect timeout.
    pub connect_timeout: Duration,
    /// Whether the Peering sets no connect timeout.
    pub is_timeout_default: bool,
    /// The gateways to dial in place of the endpoint. Empty on a flat network.
    pub gateways: Vec<HostPort>,
    /// The labels of the server name that select the endpoint at a gateway.
    pub server_name_prefix: String,
    /// Identifies the set of running gateways.
    pub gateway_epoch: u64,
}

/// The region and zone of an endpoint. Only compared for equality.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize)]
pub struct Locality {
    /// The region.
    pub region: Arc<str>,
    /// The zone.
    pub zone: Arc<str>,
}

/// One serving process.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct Endpoint {
    /// The application's address and target port.
    pub address: SocketAddr,
    /// The workload's namespace.
    pub namespace: Arc<str>,
    /// The workload's name.
    pub workload: Arc<str>,
    /// The endpoint's locality.
    #[serde(flatten)]
    pub locality: Locality,
    /// The locality priority, lowest first. All are 0 unless the control plane ranks localities.
    pub priority: u32,
    /// The failover rank, which takes precedence over localities. Local endpoints have 0.
    #[serde(skip_serializing_if = "is_local_rank")]
    pub rank: u32,
    /// Whether the endpoint receives traffic.
    pub health: EndpointHealth,
    /// The weight relative to the other endpoints. At least 1.
    pub weight: u32,
    /// The declared protocol of an endpoint without a sidecar.
    #[serde(skip_serializing_if = "is_detected")]
    pub protocol: Protocol,
    /// `None` if the endpoint is reached in plaintext.
    #[serde(flatten, serialize_with = "mesh_fields")]
    pub mesh: Option<MeshAddress>,
}

impl Endpoint {
    /// Returns whether the endpoint is in a peered mesh.
    pub fn is_remote(&self) -> bool {
        self.mesh.as_ref().is_some_and(|it| it.remote.is_some())
    }

    /// Returns whether the endpoint is reached through the gateways of a peered mesh.
    pub fn is_behind_gateway(&self) -> bool {
        let remote = self.mesh.as_ref().and_then(|it| it.remote.as_ref());
        remote.is_some_and(|it| !it.gateways.is_empty())
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde calls it with a reference"
)]
fn is_local_rank(rank: &u32) -> bool {
    *rank == 0
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde calls it with a reference"
)]
fn is_detected(protocol: &Protocol) -> bool {
    *protocol == Protocol::Detect
}

fn mesh_fields<S: Serializer>(mesh: &Option<MeshAddress>, out: S) -> Result<S::Ok, S::Error> {
    let port = mesh.as_ref().map(|mesh| mesh.port);
    let identity = mesh.as_ref().map(|mesh| &mesh.identity);
    json!({ "meshPort": port, "identity": identity }).serialize(out)
}

/// The endpoints of one service port (EDS).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Endpoints {
    /// `<namespace>/<service>:<port>`.
    #[serde(skip)]
    pub name: Arc<str>,
    /// In the order received.
    pub endpoints: Vec<Endpoint>,
}
