//! Clusters and endpoints: load balancing, outlier detection and circuit breakers of one service
//! port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The load balancing algorithm.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Balancing {
    /// Two random choices over peak EWMA latency times load.
    #[default]
    PeakEwma,
    /// Two random choices over requests in flight.
    LeastRequest,
    /// Round robin.
    RoundRobin,
    /// Ring hash: the same key goes to the same endpoint while that exists.
    RingHash(HashKey),
    /// Maglev hashing: like the ring, but more even and with faster lookups.
    Maglev(HashKey),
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutlierConfig {
    /// Consecutive 5xx responses or missing responses that eject an endpoint. 0 disables this.
    pub consecutive_5xx: u32,
    /// Consecutive 502, 503, 504 or missing responses that eject an endpoint. 0 disables this.
    pub consecutive_gateway_failure: u32,
    /// How often ejected endpoints are checked.
    pub interval: Duration,
    /// The duration of the first ejection. The nth lasts n times as long.
    pub base_ejection_time: Duration,
    /// The maximum duration of an ejection.
    pub max_ejection_time: Duration,
    /// The maximum share of endpoints ejected at a time. One endpoint can always be ejected.
    pub max_ejection_percent: u32,
}

/// The limit on concurrent retries.
#[derive(Debug, Clone, PartialEq)]
pub struct RetryBudget {
    /// The limit as a percentage of in-flight requests.
    pub percent: f64,
    /// The number of concurrent retries that is always allowed.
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
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClusterLimits {
    /// Maximum connections, including opaque streams.
    pub max_connections: Option<u32>,
    /// Maximum requests that wait for a connection.
    pub max_pending_requests: Option<u32>,
    /// Maximum in-flight requests.
    pub max_requests: Option<u32>,
    /// The limit on concurrent retries.
    pub retry_budget: RetryBudget,
}

/// How one port of a service is reached (CDS).
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// `<namespace>/<service>:<port>`.
    pub name: Arc<str>,
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// The service's port.
    pub port: u16,
    /// Applies separately to the TCP connection and the TLS handshake.
    pub connect_timeout: Duration,
    /// The load balancing algorithm.
    pub balancing: Balancing,
    /// Outlier detection. `None` disables it.
    pub outlier: Option<OutlierConfig>,
    /// The circuit breakers.
    pub limits: ClusterLimits,
}

/// The health that an endpoint reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EndpointHealth {
    /// The endpoint receives traffic.
    Healthy,
    /// The endpoint receives traffic only if no endpoint is healthy.
    Unhealthy,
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
    /// The protocol of the mesh port.
    pub protocol: MeshProtocol,
    /// The SPIFFE ID that the endpoint must present.
    pub identity: Arc<str>,
}

/// The region and zone of an endpoint. Only compared for equality.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Locality {
    /// The region.
    pub region: Arc<str>,
    /// The zone.
    pub zone: Arc<str>,
}

/// One serving process.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// The application's address and target port.
    pub address: SocketAddr,
    /// The workload's namespace.
    pub namespace: Arc<str>,
    /// The workload's name.
    pub workload: Arc<str>,
    /// The endpoint's locality.
    pub locality: Locality,
    /// The locality priority, lowest first. All are 0 unless the control plane ranks localities.
    pub priority: u32,
    /// Whether the endpoint receives traffic.
    pub health: EndpointHealth,
    /// The weight relative to the other endpoints. At least 1.
    pub weight: u32,
    /// `None` if the endpoint is reached in plaintext.
    pub mesh: Option<MeshAddress>,
}

/// The endpoints of one service port (EDS).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    /// `<namespace>/<service>:<port>`.
    pub name: Arc<str>,
    /// In the order received.
    pub endpoints: Vec<Endpoint>,
}
