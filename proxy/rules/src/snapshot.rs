//! Config snapshots from the control plane: immutable values in the proxy's own types, published
//! atomically and read without locks. Their serialized form is the config dump at `/config`.

mod auth;
mod cluster;
mod egress;
mod fault;
mod gateway;
mod resolver;
mod inbound;
mod listener;
mod open_connections;
mod rate_limit;
mod route;
#[cfg(test)]
mod tests;
mod token;
mod upstreams;

pub use auth::{AuthCheck, AuthMethod, Authorizer, BasicAuth, ExternalAuth, HeaderList};
pub use cluster::{
    Balancing, Cluster, ClusterLimits, Endpoint, EndpointHealth, Endpoints, HashKey, Locality,
    MeshAddress, MeshProtocol, OutlierConfig, RemoteRoute, RetryBudget,
};
pub use egress::{
    EXTERNAL_SUFFIX, EgressGateway, EgressMode, EgressPolicy, ExternalCluster, HostSource,
    OriginationCertificate, TlsOrigination, normalize_host,
};
pub(crate) use egress::{ExternalPort, HostPatterns};
pub use fault::{Faults, InjectedFailure};
pub use gateway::{
    AcmeChallenge, CertificateHeaders, ClientLimit, ClientValidation, Compression, ConnectionRoute,
    ContentCoding, CorsHeaders, EgressService, ErrorPages, FixedResponse, Gateway,
    GatewayCertificate, GatewayEdge, GatewayListener, GatewayPolicy, GatewayPort, GatewaySnapshot,
    GroupRewrite, HttpPolicy, ListenerProtocol, RuleScope, Shard, VirtualHost, specificity,
};
pub(crate) use inbound::CertificateRule;
pub use inbound::{
    AccessLogConfig, AccessLogFormat, ExplicitListener, HeaderRule, InboundPort, InboundResource,
    LoggedHeader, MILLION, MeshListening, MetricsConfig, MtlsMode, Pattern, Rule, RuleAction,
    RuleConditions, TracingConfig,
};
pub(crate) use listener::SniRoute;
pub use listener::{
    DomainNames, Host, Listener, PeeredDomain, Protocol, Revocations, Roots, ServiceInstance,
    ServiceInstances, ServicePort,
};
pub use open_connections::{OpenConnection, OpenConnections};
pub use rate_limit::{RateLimit, RateLimitKey, RateLimitMatch, RateLimitPolicy, RateLimitReplicas};
pub use resolver::{DestinationResolver, InUse, Resolution, ResolveFuture, RevalidateFuture};
pub use route::{
    Backend, Backends, DirectResponse, Forward, Redirect, RedirectPath, RetryOn, RetryPolicy,
    Route, RouteAction, Routes, SessionPersistence,
};
pub use token::ClaimRule;
pub(crate) use token::{MissingToken, TokenExemption};
pub use upstreams::{GatewayPorts, Upstreams};

use crate::serialize::sorted;
use serde::Serialize;
use std::sync::Arc;

/// Resources of one kind, by name. Clones share structure, so an update costs only what it changes.
pub type ResourceMap<T> = imbl::HashMap<Arc<str>, Arc<T>>;

/// The start of the names of [`Snapshot::instances`].
pub const INSTANCES_PREFIX: &str = "instances/";

/// What a controller has last said about the inbound listener. The listener in a snapshot may be
/// older: it outlives a restart, a partition and its own removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum InboundStatus {
    /// No controller has sent it, or one has removed it.
    #[default]
    Missing,
    /// The registration has asked the xDS client to request it again, and awaits the response.
    Requested,
    /// Like `Requested`, after the lease has expired. The stream's controller may be partitioned,
    /// and only a new stream passes the read barrier.
    Outdated,
    /// A controller has sent it.
    Received,
}

/// The config at one mesh index. An update shares the unchanged parts, so readers can detect
/// changes by comparing pointers.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Snapshot {
    /// The number of control plane restores. Indexes of different incarnations are not comparable.
    pub incarnation: u64,
    /// The mesh index that the snapshot was built from, or a later one at which it was unchanged.
    pub index: u64,
    /// `in/<namespace>/<workload>`. While this is `None`, no inbound traffic is accepted.
    pub inbound: Option<Arc<InboundResource>>,
    /// Whether `inbound` was stored for other labels or ports. Only its outbound settings apply.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_foreign_policies: bool,
    /// The `out/…` listeners. Each appears only once all its dependencies have arrived.
    #[serde(serialize_with = "sorted")]
    pub listeners: ResourceMap<Listener>,
    /// Routes of `<namespace>/<service>:<port>`.
    #[serde(serialize_with = "sorted")]
    pub routes: ResourceMap<Routes>,
    /// Clusters, by `<namespace>/<service>:<port>`.
    #[serde(serialize_with = "sorted")]
    pub clusters: ResourceMap<Cluster>,
    /// Endpoints, by `<namespace>/<service>:<port>`.
    #[serde(serialize_with = "sorted")]
    pub endpoints: ResourceMap<Endpoints>,
    /// DNS records, by `host/<service>.<namespace>`.
    #[serde(serialize_with = "sorted")]
    pub hosts: ResourceMap<Host>,
    /// The real addresses of services, by `instances/<service>.<namespace>`.
    #[serde(
        serialize_with = "sorted",
        skip_serializing_if = "ResourceMap::is_empty"
    )]
    pub instances: ResourceMap<ServiceInstances>,
    /// Trust roots by trust domain.
    #[serde(serialize_with = "sorted")]
    pub roots: ResourceMap<Roots>,
    /// The served Gateway. `None` in a sidecar, and while the Gateway is absent or incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Arc<GatewaySnapshot>>,
}

impl Snapshot {
    /// Returns the policies of inbound traffic, or `None` if none is accepted.
    pub fn inbound_policies(&self) -> Option<&Arc<InboundResource>> {
        self.inbound.as_ref().filter(|_| !self.has_foreign_policies)
    }

    /// Returns the workload's tracing config, or `None` if tracing is off.
    pub fn tracing(&self) -> Option<&Arc<TracingConfig>> {
        self.inbound.as_ref()?.tracing.as_ref()
    }

    /// Returns the access log config, if the workload's own calls are logged.
    pub fn outbound_log(&self) -> Option<&Arc<AccessLogConfig>> {
        let config = self.inbound.as_ref()?.access_log.as_ref();
        config.filter(|config| config.logs_outbound)
    }

    /// Returns the checks of all inbound ports, listeners and routes. A check may be repeated.
    pub fn auth_checks(&self) -> impl Iterator<Item = &Arc<AuthCheck>> {
        let inbound = self.inbound.iter();
        let ports = inbound.flat_map(|it| it.ports.values().chain([&it.default]));
        let of_gateway = self.gateway.iter().flat_map(|it| it.auth_checks());
        ports.flat_map(|port| &port.auth_checks).chain(of_gateway)
    }
}
