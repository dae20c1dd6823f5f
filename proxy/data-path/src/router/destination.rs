//! Binds routes and backends to their load balancers and counters, so that a request needs no
//! lookups.

use super::Router;
use super::clusters::ClusterBalancer;
use super::mirror::BoundMirror;
use http::request::Parts;
use proxy_core::telemetry::metrics::{ClusterLoad, RequestLabels, RequestMetrics};
use proxy_core::util::memory::StallAccount;
use proxy_rules::filter::Filters;
use proxy_rules::redirect::ListenerOrigin;
use proxy_rules::snapshot::{
    AccessLogConfig, Backends, Route, RouteAction, Routes, Snapshot, TracingConfig,
};
use proxy_wire::http::ConnectionAuth;
use std::sync::Arc;

/// A named route table. It need not be a Service.
#[derive(Debug)]
pub(crate) struct Destination {
    /// The `service` label in metrics and records.
    pub name: Arc<str>,
    /// The xDS resource to revalidate when an endpoint fails, if there is one.
    pub subscription: Option<Arc<str>>,
    /// `None` if the destination takes no HTTP.
    pub routes: Option<Arc<Routes>>,
    /// Whether the requests are the proxy's own. Those are never traced.
    pub is_internal: bool,
    /// Whether it is an external service, whose records name the requested host.
    pub is_external: bool,
    /// The gateway listener whose scheme and port are the defaults of redirects.
    pub origin: Option<ListenerOrigin>,
    /// Whether opaque connections get the TLS of a backend's `BackendTLSPolicy`.
    pub originates_tls: bool,
    /// `None` if tracing is off.
    pub(super) tracing: Option<Arc<TracingConfig>>,
    /// `None` unless outbound calls are logged.
    pub(super) access_log: Option<Arc<AccessLogConfig>>,
    /// One entry for each route.
    bound: Vec<BoundRoute>,
    /// Metrics of requests that reach no backend.
    pub(super) unrouted: Arc<RequestMetrics>,
}

/// The backends and mirrors of one route.
#[derive(Debug, Default)]
pub(super) struct BoundRoute {
    pub(super) backends: BoundBackends,
    pub(super) mirrors: Vec<BoundMirror>,
}

/// Weighted backends, each after the sum of the weights up to and including its own.
#[derive(Debug, Default)]
pub(crate) struct BoundBackends(Vec<(u64, BoundBackend)>);

/// One backend.
#[derive(Debug)]
pub(super) struct BoundBackend {
    pub(super) name: Arc<str>,
    /// `None` if the cluster is missing from the snapshot.
    pub(super) cluster: Option<Arc<ClusterBalancer>>,
    pub(super) filters: Filters,
    pub(super) requests: Arc<RequestMetrics>,
    pub(super) load: Arc<ClusterLoad>,
    pub(super) stalls: StallAccount,
}

impl Destination {
    /// Returns the index of the first route that matches the request with this `path`.
    pub(crate) fn select(&self, path: &str, request: &Parts) -> Option<usize> {
        self.routes.as_ref()?.select(path, request)
    }

    pub(super) fn route(&self, index: usize) -> Option<(&Route, &BoundRoute)> {
        let route = self.routes.as_ref()?.routes.get(index);
        route.zip(self.bound.get(index))
    }
}

impl BoundBackends {
    /// Returns whether any of the backends exists.
    pub(crate) fn has_cluster(&self) -> bool {
        self.iter().any(|backend| backend.cluster.is_some())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &BoundBackend> {
        self.0.iter().map(|(_, backend)| backend)
    }

    /// Chooses a backend at random, by weight. Prefers the one that the client's authenticated
    /// connection is pinned to.
    pub(super) fn choose(&self, auth: Option<&ConnectionAuth>) -> Option<&BoundBackend> {
        if let Some(pinned) = auth.and_then(|auth| self.iter().find(|it| it.is_pinned(auth))) {
            return Some(pinned);
        }
        let draw = match self.0.as_slice() {
            [] | [.., (0, _)] => return None,
            [_] => 0,
            [.., (total, _)] => rand::random_range(0..*total),
        };
        let chosen = self.0.iter().find(|(limit, _)| draw < *limit);
        chosen.map(|(_, backend)| backend)
    }
}

impl BoundBackend {
    fn is_pinned(&self, auth: &ConnectionAuth) -> bool {
        let pinned =
            |cluster: &Arc<ClusterBalancer>| cluster.find(|it| it.has_pinned_connection(auth));
        self.cluster.as_ref().and_then(pinned).is_some()
    }
}

impl Router {
    /// Binds `routes` under `name`.
    pub(crate) fn bind(
        &self,
        name: Arc<str>,
        routes: Option<&Arc<Routes>>,
        snapshot: &Snapshot,
    ) -> Destination {
        self.cache().sweep(snapshot);
        let bind_route = |route: &Route| {
            let RouteAction::Forward(forward) = &route.action else {
                return BoundRoute::default();
            };
            let mirrors = forward.filters.mirrors();
            BoundRoute {
                backends: self.bind_backends(&name, &route.name, &forward.backends, snapshot),
                mirrors: mirrors
                    .map(|it| self.bind_mirror(&it.cluster, snapshot))
                    .collect(),
            }
        };
        let all = routes.iter().flat_map(|routes| &routes.routes);
        Destination {
            bound: all.map(bind_route).collect(),
            routes: routes.cloned(),
            unrouted: self.request_metrics(&name, "", ""),
            subscription: None,
            is_internal: false,
            is_external: false,
            origin: None,
            originates_tls: false,
            tracing: snapshot.tracing().cloned(),
            access_log: snapshot.outbound_log().cloned(),
            name,
        }
    }

    /// Binds the backends of a destination's route. `route` is empty for opaque connections.
    pub(crate) fn bind_backends(
        &self,
        destination: &str,
        route: &str,
        backends: &Backends,
        snapshot: &Snapshot,
    ) -> BoundBackends {
        let mut total_weight = 0;
        let bound = backends.backends.iter().map(|backend| {
            total_weight += u64::from(backend.weight);
            let name = &backend.cluster;
            let bound = BoundBackend {
                name: name.clone(),
                cluster: self.balancer(name, snapshot),
                filters: backend.filters.clone(),
                requests: self.request_metrics(destination, route, name),
                load: self.shared.metrics.loads().cluster(name),
                stalls: StallAccount::named(name),
            };
            (total_weight, bound)
        });
        BoundBackends(bound.collect())
    }

    /// Updates the destination's endpoints to `snapshot`. Returns false if it must be bound again.
    pub(crate) fn refresh(&self, destination: &Destination, snapshot: &Snapshot) -> bool {
        if destination.tracing.as_ref() != snapshot.tracing()
            || destination.access_log.as_ref() != snapshot.outbound_log()
        {
            return false;
        }
        destination.bound.iter().all(|route| {
            let is_current =
                |it: &BoundMirror| self.refresh_cluster(&it.name, &it.cluster, snapshot);
            self.refresh_backends(&route.backends, snapshot) && route.mirrors.iter().all(is_current)
        })
    }

    /// Like [`Self::refresh`], for backends that were bound without a route.
    pub(crate) fn refresh_backends(&self, backends: &BoundBackends, snapshot: &Snapshot) -> bool {
        let mut backends = backends.iter();
        backends.all(|backend| self.refresh_cluster(&backend.name, &backend.cluster, snapshot))
    }

    fn request_metrics(&self, service: &str, route: &str, backend: &str) -> Arc<RequestMetrics> {
        self.shared.metrics.requests(RequestLabels {
            direction: self.direction,
            service: service.to_owned(),
            route: route.to_owned(),
            backend: backend.to_owned(),
            peer: String::new(),
        })
    }
}
