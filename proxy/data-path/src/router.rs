//! The router: selects a route, a backend and an endpoint, and forwards a request or connection.
//!
//! It knows nothing about listeners or about how the client connected. A caller binds a route table
//! to a [`Destination`] under any name, and passes requests to [`Router::route`]. A request goes
//! through `request` (route and filters), `retry` (retries and failover), `attempt` and `endpoint`.

mod connect_timeout;
mod verdict;
mod attempt;
mod backend_tls;
mod clusters;
mod connect;
mod destination;
mod endpoint;
mod external;
mod fault;
mod gateway;
mod listing;
mod mirror;
mod request;
mod retry;
mod retry_policy;
mod spans;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use connect::UpstreamConnection;
pub(crate) use destination::{BoundBackends, Destination};
pub(crate) use endpoint::OpaqueError;
pub(crate) use external::{ExternalClient, ExternalUser};
pub(crate) use request::RecordedRequest;

use crate::shared::WorkerContext;
use clusters::ClusterCache;
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::Party;
use proxy_core::util::dns_client::{DialledAddress, HostResolver};
use proxy_rules::snapshot::Locality;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the control plane to resolve a destination, or to refresh a service whose endpoints
/// are all unreachable. It covers a failover: two seconds to abandon an unresponsive controller,
/// plus an election if that was the leader.
pub(crate) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// One worker's router, with the load balancers that its destinations share.
#[derive(Debug)]
pub(crate) struct Router {
    shared: WorkerContext,
    /// The direction in metrics and records.
    direction: Direction,
    /// This workload's locality.
    locality: Locality,
    cache: Mutex<ClusterCache>,
    /// The resolver of external hosts.
    dns: Arc<HostResolver>,
    /// Whether requests get the protocol and the TLS that their backends require of a gateway.
    is_gateway: bool,
}

/// The client of a request or connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientInfo {
    /// Its address and identity, for the record.
    pub party: Party,
    /// The hash of its address, for session affinity.
    pub hash: u64,
    /// The address outside the mesh that it connected to. Boxed, because few clients have one.
    pub dialled: Option<Box<DialledAddress>>,
}

impl Router {
    /// Creates a router without destinations.
    pub(crate) fn new(shared: WorkerContext, direction: Direction, locality: Locality) -> Self {
        Self {
            shared,
            direction,
            locality,
            cache: Mutex::default(),
            dns: Arc::default(),
            is_gateway: false,
        }
    }

    /// Sets the resolver of external hosts. Without one, external clusters are unreachable.
    pub(crate) fn with_dns(self, dns: Arc<HostResolver>) -> Self {
        Self { dns, ..self }
    }

    /// Makes this the router of an ingress gateway.
    pub(crate) fn for_gateway(mut self) -> Self {
        self.is_gateway = true;
        self
    }
}
