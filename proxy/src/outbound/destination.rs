//! Per-destination state. Binds a destination from the snapshot to its load balancers and counters,
//! so that a request needs no lookups.

use super::mirror::{BoundMirror, MAX_MIRRORED};
use super::target::EndpointClient;
use crate::balance::{Balancer, EndpointState};
use crate::detect::sni::{SniResult, parse_sni};
use crate::http::ConnectionAuth;
use crate::metrics::{ClusterLoad, Direction, RequestLabels, RequestMetrics};
use crate::shared::WorkerContext;
use crate::snapshot::{
    self, Backends, Endpoint, Listener, Locality, Route, RouteAction, Routes, Snapshot,
};
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::Semaphore;

/// The number of cached destinations and clusters below which removed ones are not swept.
const MIN_SWEEP_SIZE: usize = 128;

/// A cluster's load balancer, with the transport to each endpoint.
pub(super) type ClusterBalancer = Balancer<EndpointClient>;
/// The endpoints that one request or connection has tried.
pub(super) type TriedEndpoints = Vec<Arc<EndpointState<EndpointClient>>>;

/// A destination, bound for one snapshot.
#[derive(Debug)]
pub(super) struct DestinationBinding {
    /// Weak, so that a connection that is idle for days does not retain an old snapshot.
    snapshot: Weak<Snapshot>,
    pub(super) destination: Arc<Destination>,
}

impl DestinationBinding {
    fn is_for(&self, snapshot: &Arc<Snapshot>) -> bool {
        std::ptr::eq(self.snapshot.as_ptr(), Arc::as_ptr(snapshot))
    }
}

/// The state of a destination, which is reused while its listener and routes are unchanged.
#[derive(Debug)]
pub(super) struct Destination {
    pub(super) listener: Arc<Listener>,
    pub(super) service: Arc<str>,
    pub(super) routes: Option<BoundRoutes>,
    /// The backends for non-HTTP traffic. If empty, such traffic is rejected.
    opaque: Vec<BoundBackend>,
    /// The backends for each SNI route of the listener.
    by_sni: Vec<Vec<BoundBackend>>,
    /// Metrics of requests that match no route.
    pub(super) unrouted: Arc<RequestMetrics>,
    /// Whether the server sent first on the last connection. If so, the next client is not waited
    /// for.
    pub(super) server_first: AtomicBool,
}

/// Routes, with the backends of each.
#[derive(Debug)]
pub(super) struct BoundRoutes {
    pub(super) routes: Arc<Routes>,
    by_route: Vec<BoundRoute>,
}

/// The backends and mirrors of one route.
#[derive(Debug, Default)]
struct BoundRoute {
    backends: Vec<BoundBackend>,
    mirrors: Vec<BoundMirror>,
}

/// One backend of a route.
#[derive(Debug)]
pub(super) struct BoundBackend {
    /// The sum of the weights up to and including this backend.
    cumulative_weight: u64,
    pub(super) cluster: Option<Arc<ClusterBalancer>>,
    pub(super) name: Arc<str>,
    pub(super) requests: Arc<RequestMetrics>,
    pub(super) load: Arc<ClusterLoad>,
}

impl BoundBackend {
    fn has_pinned_connection(&self, auth: &ConnectionAuth) -> bool {
        let cluster = self.cluster.as_ref();
        let endpoint =
            cluster.and_then(|cluster| cluster.find(|target| target.has_pinned_connection(auth)));
        endpoint.is_some()
    }
}

impl BoundRoutes {
    /// Selects a backend of the route, with its index. Prefers the one that the client's
    /// authenticated connection is pinned to.
    pub(super) fn backend(
        &self,
        route: usize,
        auth: Option<&ConnectionAuth>,
    ) -> Option<(usize, &BoundBackend)> {
        let backends = &self.by_route[route].backends;
        let pinned = auth.and_then(|auth| {
            let mut indexed = backends.iter().enumerate();
            indexed.find(|(_, backend)| backend.has_pinned_connection(auth))
        });
        pinned.or_else(|| choose_weighted(backends))
    }

    /// Returns the mirrors of a route.
    pub(super) fn mirrors(&self, route: usize) -> &[BoundMirror] {
        &self.by_route[route].mirrors
    }

    fn all_backends(&self) -> impl Iterator<Item = &BoundBackend> {
        self.by_route.iter().flat_map(|it| {
            it.backends
                .iter()
                .chain(it.mirrors.iter().map(BoundMirror::backend))
        })
    }
}

/// Chooses a backend at random, by weight.
pub(super) fn choose_weighted(backends: &[BoundBackend]) -> Option<(usize, &BoundBackend)> {
    let total = backends.last()?.cumulative_weight;
    if total == 0 {
        return None;
    }
    if let [only] = backends {
        return Some((0, only));
    }
    let draw = rand::random_range(0..total);
    backends
        .iter()
        .enumerate()
        .find(|(_, backend)| draw < backend.cumulative_weight)
}

/// The cache of destinations in use, and of the load balancers, which outlive them.
#[derive(Debug)]
pub(super) struct Destinations {
    shared: WorkerContext,
    locality: Locality,
    cache: Mutex<BindingCache>,
}

#[derive(Debug, Default)]
struct BindingCache {
    bindings: HashMap<Arc<str>, Arc<DestinationBinding>>,
    clusters: HashMap<Arc<str>, Arc<ClusterBalancer>>,
    /// The concurrency limit of each mirror cluster.
    mirror_permits: HashMap<Arc<str>, Arc<Semaphore>>,
    /// The number of bindings and clusters that triggers the next sweep.
    sweep_at: usize,
}

impl Destinations {
    pub(super) fn new(shared: WorkerContext, locality: Locality) -> Self {
        Self {
            shared,
            locality,
            cache: Mutex::default(),
        }
    }

    /// Returns `last` if it is still current, or else a new binding. `None` if the destination was
    /// removed.
    pub(super) fn current(
        &self,
        name: &Arc<str>,
        last: Option<&Arc<DestinationBinding>>,
    ) -> Option<Arc<DestinationBinding>> {
        let is_current = |last: &&Arc<DestinationBinding>| {
            self.shared.snapshot(|snapshot| last.is_for(snapshot))
        };
        if let Some(last) = last.filter(is_current) {
            return Some(last.clone());
        }
        self.bind(name)
    }

    fn bind(&self, name: &Arc<str>) -> Option<Arc<DestinationBinding>> {
        let snapshot = self.shared.snapshot(Arc::clone);
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(binding) = cache
            .bindings
            .get(name)
            .filter(|binding| binding.is_for(&snapshot))
        {
            return Some(binding.clone());
        }
        let Some(listener) = snapshot.listeners.get(name) else {
            cache.bindings.remove(name);
            return None;
        };
        let routes = listener
            .routes
            .as_ref()
            .and_then(|name| snapshot.routes.get(name));
        let reuse = cache
            .bindings
            .get(name)
            .map(|binding| binding.destination.clone());
        let reuse = reuse.filter(|destination| {
            destination.is_built_from(listener, routes) && self.refresh(destination, &snapshot)
        });
        let destination = match reuse {
            Some(destination) => destination,
            None => Arc::new(self.build(&mut cache, listener, routes, &snapshot)),
        };
        cache.sweep(&snapshot);
        let snapshot = Arc::downgrade(&snapshot);
        let binding = Arc::new(DestinationBinding {
            snapshot,
            destination,
        });
        cache.bindings.insert(name.clone(), binding.clone());
        Some(binding)
    }

    /// Updates the load balancers. Returns false if a cluster was added or removed, which needs a
    /// rebuild.
    fn refresh(&self, destination: &Destination, snapshot: &Snapshot) -> bool {
        let routed = destination
            .routes
            .iter()
            .flat_map(BoundRoutes::all_backends);
        let by_sni = destination.by_sni.iter().flatten();
        let opaque = destination.opaque.iter().chain(by_sni);
        opaque.chain(routed).all(|backend| {
            let current = snapshot
                .clusters
                .get(&backend.name)
                .zip(snapshot.endpoints.get(&backend.name));
            match (&backend.cluster, current) {
                (Some(balancer), Some((cluster, endpoints))) => {
                    balancer.refresh(cluster, endpoints, |endpoint| {
                        let load = backend.load.locality(&endpoint.locality);
                        EndpointClient::new(endpoint, cluster.connect_timeout, &self.shared, load)
                    });
                    true
                }
                (None, None) => true,
                _ => false,
            }
        })
    }

    fn build(
        &self,
        cache: &mut BindingCache,
        listener: &Arc<Listener>,
        routes: Option<&Arc<Routes>>,
        snapshot: &Snapshot,
    ) -> Destination {
        let service: Arc<str> = format!(
            "{}/{}:{}",
            listener.namespace, listener.service, listener.port
        )
        .into();
        let BindingCache {
            clusters,
            mirror_permits,
            ..
        } = cache;
        let mut bind = |route: &str, name: &Arc<str>, cumulative_weight: u64| BoundBackend {
            cumulative_weight,
            cluster: self.cluster(clusters, name, snapshot),
            name: name.clone(),
            requests: self.requests(&service, route, name),
            load: self.shared.metrics.loads().cluster(name),
        };
        let mut bind_backends = |route: &str, backends: &Backends, mirrors: &[snapshot::Mirror]| {
            let mut cumulative_weight = 0;
            let backends = backends.backends.iter().map(|backend| {
                cumulative_weight += u64::from(backend.weight);
                bind(route, &backend.cluster, cumulative_weight)
            });
            let backends = backends.collect();
            let mirrors = mirrors.iter().map(|it| {
                let permits = mirror_permits.entry(it.cluster.clone());
                let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(MAX_MIRRORED)));
                BoundMirror::new(bind(route, &it.cluster, 0), it.per_million, permits.clone())
            });
            BoundRoute {
                backends,
                mirrors: mirrors.collect(),
            }
        };
        let opaque = listener
            .opaque
            .as_ref()
            .map(|opaque| bind_backends("", opaque, &[]).backends)
            .unwrap_or_default();
        let by_sni = listener.sni_routes.iter();
        let by_sni = by_sni.map(|it| bind_backends("", &it.backends, &[]).backends);
        let by_sni = by_sni.collect();
        let bind_route = |route: &Route| match &route.action {
            RouteAction::Forward(forward) => {
                bind_backends(&route.name, &forward.backends, &forward.mirrors)
            }
            // The proxy responds itself, and counts these responses without a backend.
            RouteAction::Redirect(_) | RouteAction::Respond(_) => BoundRoute::default(),
        };
        let routes = routes.map(|routes| BoundRoutes {
            routes: routes.clone(),
            by_route: routes.routes.iter().map(bind_route).collect(),
        });
        Destination {
            listener: listener.clone(),
            unrouted: self.requests(&service, "", ""),
            service,
            routes,
            opaque,
            by_sni,
            server_first: AtomicBool::new(false),
        }
    }

    fn requests(&self, service: &str, route: &str, backend: &str) -> Arc<RequestMetrics> {
        self.shared.metrics.requests(RequestLabels {
            direction: Direction::Outbound,
            service: service.to_owned(),
            route: route.to_owned(),
            backend: backend.to_owned(),
            peer: String::new(),
        })
    }

    /// Returns the load balancer of a cluster, which all destinations share.
    fn cluster(
        &self,
        clusters: &mut HashMap<Arc<str>, Arc<ClusterBalancer>>,
        name: &Arc<str>,
        snapshot: &Snapshot,
    ) -> Option<Arc<ClusterBalancer>> {
        let cluster = snapshot.clusters.get(name)?;
        let endpoints = snapshot.endpoints.get(name)?;
        let load = self.shared.metrics.loads().cluster(name);
        let new_target = |endpoint: &Endpoint| {
            let load = load.locality(&endpoint.locality);
            EndpointClient::new(endpoint, cluster.connect_timeout, &self.shared, load)
        };
        if let Some(balancer) = clusters.get(name) {
            balancer.refresh(cluster, endpoints, new_target);
            return Some(balancer.clone());
        }
        let ejections = self.shared.metrics.ejections(name);
        let balancer = Balancer::new(
            cluster.clone(),
            endpoints.clone(),
            self.locality.clone(),
            ejections,
            new_target,
        );
        let balancer = Arc::new(balancer);
        clusters.insert(name.clone(), balancer.clone());
        Some(balancer)
    }
}

impl Destination {
    /// Selects the backends for a non-HTTP connection by its SNI. Empty if no route matches.
    pub(super) fn backends(&self, prefix: &[u8]) -> &[BoundBackend] {
        if self.by_sni.is_empty() {
            return &self.opaque;
        }
        let SniResult::Found(name) = parse_sni(prefix) else {
            return &[];
        };
        let by_sni = self.listener.sni_routes.iter().zip(&self.by_sni);
        let matching = by_sni.filter_map(|(it, backends)| Some((it.specificity(&name)?, backends)));
        let best = matching.max_by_key(|(exactness, _)| *exactness);
        best.map_or(&[], |(_, backends)| backends)
    }

    fn is_built_from(&self, listener: &Arc<Listener>, routes: Option<&Arc<Routes>>) -> bool {
        let current = self.routes.as_ref().map(|destination| &destination.routes);
        Arc::ptr_eq(&self.listener, listener)
            && match (current, routes) {
                (Some(current), Some(routes)) => Arc::ptr_eq(current, routes),
                (None, None) => true,
                _ => false,
            }
    }
}

impl BindingCache {
    /// Evicts entries that are not in the snapshot, each time the cache has doubled. Cached entries
    /// keep their metric series alive.
    fn sweep(&mut self, snapshot: &Snapshot) {
        if self.bindings.len() + self.clusters.len() < self.sweep_at {
            return;
        }
        self.bindings
            .retain(|name, _| snapshot.listeners.contains_key(name));
        self.clusters
            .retain(|name, _| snapshot.clusters.contains_key(name));
        self.mirror_permits
            .retain(|name, _| snapshot.clusters.contains_key(name));
        self.sweep_at = MIN_SWEEP_SIZE.max(2 * (self.bindings.len() + self.clusters.len()));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::snapshot::{Protocol, ResourceMap};
    use crate::testing::Authority;
    use crate::testing::pair::{OUT, TestProxy, client_snapshot, free_address};

    #[tokio::test]
    async fn idle_binding_does_not_retain_an_old_snapshot() {
        let snapshot = client_snapshot(free_address(), Protocol::Http1, Vec::new());
        let proxy = TestProxy::new(&Authority::new(), "web", snapshot);
        let bindings = Destinations::new(proxy.shared.clone(), Locality::default());
        let _binding = bindings.current(&OUT.into(), None).unwrap();
        let before = proxy.shared.snapshot(Arc::downgrade);
        proxy.change(|_| {});
        assert!(before.upgrade().is_none());
    }

    #[tokio::test]
    async fn removed_destinations_are_evicted() {
        let snapshot = client_snapshot(free_address(), Protocol::Http1, Vec::new());
        let listener = snapshot.listeners[OUT].clone();
        let proxy = TestProxy::new(&Authority::new(), "web", snapshot);
        let bindings = Destinations::new(proxy.shared.clone(), Locality::default());
        for pod in 0..1_000 {
            let name: Arc<str> = format!("out/pod-{pod}").into();
            let only = [(name.clone(), listener.clone())];
            proxy.change(|snapshot| snapshot.listeners = ResourceMap::from_iter(only));
            bindings.current(&name, None).unwrap();
        }
        let cache = bindings.cache.lock().unwrap();
        assert!(
            cache.bindings.len() <= MIN_SWEEP_SIZE,
            "{}",
            cache.bindings.len()
        );
    }
}
