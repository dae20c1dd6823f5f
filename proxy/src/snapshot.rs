//! What the control plane told us: immutable values in the proxy's own terms, published whole, read without locks.

mod cluster;
mod resolver;
mod inbound;
mod listener;
mod route;
mod upstreams;

pub use cluster::{
    Balancing, Cluster, ClusterLimits, Endpoint, EndpointHealth, Endpoints, HashKey, Locality,
    MeshAddress, MeshProtocol, OutlierConfig, RetryBudget,
};
pub use inbound::{
    AccessLogFormat, ExplicitListener, InboundPort, InboundResource, MtlsMode, Pattern, Rule,
    RuleAction,
};
pub use listener::{Host, Listener, Protocol, Revocations, Roots, SniRoute};
pub use resolver::{DestinationResolver, InUse, Resolution, ResolveFuture, RevalidateFuture};
pub use route::{
    Backend, Backends, Cors, DirectResponse, Forward, HeaderChange, HeaderChanges, HeaderCondition,
    HeaderMatch, Mirror, PathMatch, PathRewrite, QueryMatch, Redirect, RedirectPath, RetryOn,
    RetryPolicy, Route, RouteAction, RouteMatch, Routes, StringMatch,
};
pub use upstreams::{UpstreamWorker, Upstreams};

use std::sync::Arc;

/// One resource kind's values by resource name. A copy shares its parts, so that a change costs what it changes.
pub type ResourceMap<T> = imbl::HashMap<Arc<str>, Arc<T>>;

/// Everything known at one mesh index. A change makes a new value that shares what did not change, so that a
/// reader sees by pointer what it has to look at again.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// Counts restores of the control plane; indexes of different incarnations cannot be compared.
    pub incarnation: u64,
    /// The mesh index that all of this was made from, or a later one at which nothing here had changed.
    pub index: u64,
    /// `in/<namespace>/<workload>`. None: nothing has been told, so nothing is accepted.
    pub inbound: Option<Arc<InboundResource>>,
    /// `out/…`: each since everything that it reached was here.
    pub listeners: ResourceMap<Listener>,
    /// Routes of `<namespace>/<service>:<port>`.
    pub routes: ResourceMap<Routes>,
    /// How `<namespace>/<service>:<port>` is reached.
    pub clusters: ResourceMap<Cluster>,
    /// Who serves `<namespace>/<service>:<port>`.
    pub endpoints: ResourceMap<Endpoints>,
    /// `host/<service>.<namespace>`: what DNS answers.
    pub hosts: ResourceMap<Host>,
    /// Trust roots by trust domain.
    pub roots: ResourceMap<Roots>,
}
