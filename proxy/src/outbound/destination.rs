//! A destination as the snapshot has it, bound to balancers and counters, so that a request looks nothing up.

use super::mirror::{Mirror, UNDER_WAY};
use super::target::Target;
use crate::balance::{Balancer, EndpointState};
use crate::detect::sni::{Asked, asked};
use crate::http::Login;
use crate::metrics::{ClusterLoad, Direction, RequestLabels, RequestMetrics};
use crate::shared::Shared;
use crate::snapshot::{
    self, Backends, Endpoint, Listener, Locality, Route, RouteAction, Routes, Snapshot,
};
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::Semaphore;

/// Destinations and clusters that are kept without a look whether they are still there.
const KEPT: usize = 128;

/// A cluster's balancer, with the way to each endpoint.
pub(super) type Cluster = Balancer<Target>;
/// Endpoints of it that one request or connection was taken to.
pub(super) type Tried = Vec<Arc<EndpointState<Target>>>;

/// One destination, bound under one snapshot.
#[derive(Debug)]
pub(super) struct Binding {
    /// Not held: a connection that says nothing for days would keep what the mesh was when it last spoke.
    snapshot: Weak<Snapshot>,
    pub(super) bound: Arc<Bound>,
}

impl Binding {
    fn is_of(&self, snapshot: &Arc<Snapshot>) -> bool {
        std::ptr::eq(self.snapshot.as_ptr(), Arc::as_ptr(snapshot))
    }
}

/// What of it stays the same while listener and routes do.
#[derive(Debug)]
pub(super) struct Bound {
    pub(super) listener: Arc<Listener>,
    pub(super) service: Arc<str>,
    pub(super) routes: Option<BoundRoutes>,
    /// Where what is not HTTP goes. Empty: nowhere.
    opaque: Vec<BoundBackend>,
    /// The same for each of the listener's `named`.
    named: Vec<Vec<BoundBackend>>,
    /// Requests that no route takes.
    pub(super) unrouted: Arc<RequestMetrics>,
    /// Whether the server spoke first the last time, so that the next client is not waited for.
    pub(super) server_first: AtomicBool,
}

/// Routes, and the backends of each.
#[derive(Debug)]
pub(super) struct BoundRoutes {
    pub(super) routes: Arc<Routes>,
    bound: Vec<BoundRoute>,
}

/// Where the requests of one route go, and copies of them.
#[derive(Debug, Default)]
struct BoundRoute {
    backends: Vec<BoundBackend>,
    mirrors: Vec<Mirror>,
}

/// One backend of a route.
#[derive(Debug)]
pub(super) struct BoundBackend {
    /// The sum of the weights up to and with this one.
    until: u64,
    pub(super) cluster: Option<Arc<Cluster>>,
    pub(super) name: Arc<str>,
    pub(super) requests: Arc<RequestMetrics>,
    pub(super) load: Arc<ClusterLoad>,
}

impl BoundBackend {
    fn holds(&self, login: &Login) -> bool {
        let cluster = self.cluster.as_ref();
        let endpoint = cluster.and_then(|cluster| cluster.find(|target| target.holds(login)));
        endpoint.is_some()
    }
}

impl BoundRoutes {
    /// The backend that gets a request of this route, and its place: the one where its client has logged in, if there is one.
    pub(super) fn backend(
        &self,
        route: usize,
        login: Option<&Login>,
    ) -> Option<(usize, &BoundBackend)> {
        let backends = &self.bound[route].backends;
        let known = login.and_then(|login| {
            let mut places = backends.iter().enumerate();
            places.find(|(_, backend)| backend.holds(login))
        });
        known.or_else(|| choose(backends))
    }

    /// Who gets copies of the requests that a route takes.
    pub(super) fn mirrors(&self, route: usize) -> &[Mirror] {
        &self.bound[route].mirrors
    }

    fn all(&self) -> impl Iterator<Item = &BoundBackend> {
        self.bound.iter().flat_map(|one| {
            one.backends
                .iter()
                .chain(one.mirrors.iter().map(Mirror::backend))
        })
    }
}

/// Draws by weight.
pub(super) fn choose(backends: &[BoundBackend]) -> Option<(usize, &BoundBackend)> {
    let total = backends.last()?.until;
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
        .find(|(_, backend)| draw < backend.until)
}

/// All destinations in use, and the balancers that outlive each of them.
#[derive(Debug)]
pub(super) struct Bindings {
    shared: Shared,
    here: Locality,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    bindings: HashMap<Arc<str>, Arc<Binding>>,
    clusters: HashMap<Arc<str>, Arc<Cluster>>,
    /// For copies to clusters that are mirrors.
    copies: HashMap<Arc<str>, Arc<Semaphore>>,
    /// How many bindings and clusters there may be before it is looked which are gone.
    room: usize,
}

impl Bindings {
    pub(super) fn new(shared: Shared, here: Locality) -> Self {
        Self {
            shared,
            here,
            known: Mutex::default(),
        }
    }

    /// `last` if nothing has changed since, else the destination as it is now. None: it is gone.
    pub(super) fn current(
        &self,
        name: &Arc<str>,
        last: Option<&Arc<Binding>>,
    ) -> Option<Arc<Binding>> {
        let same = |last: &&Arc<Binding>| self.shared.snapshot(|snapshot| last.is_of(snapshot));
        if let Some(last) = last.filter(same) {
            return Some(last.clone());
        }
        self.bind(name)
    }

    fn bind(&self, name: &Arc<str>) -> Option<Arc<Binding>> {
        let snapshot = self.shared.snapshot(Arc::clone);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(binding) = known
            .bindings
            .get(name)
            .filter(|binding| binding.is_of(&snapshot))
        {
            return Some(binding.clone());
        }
        let Some(listener) = snapshot.listeners.get(name) else {
            known.bindings.remove(name);
            return None;
        };
        let routes = listener
            .routes
            .as_ref()
            .and_then(|name| snapshot.routes.get(name));
        let reuse = known
            .bindings
            .get(name)
            .map(|binding| binding.bound.clone());
        let reuse =
            reuse.filter(|bound| bound.same(listener, routes) && self.refresh(bound, &snapshot));
        let bound = match reuse {
            Some(bound) => bound,
            None => Arc::new(self.make(&mut known, listener, routes, &snapshot)),
        };
        known.make_room(&snapshot);
        let snapshot = Arc::downgrade(&snapshot);
        let binding = Arc::new(Binding { snapshot, bound });
        known.bindings.insert(name.clone(), binding.clone());
        Some(binding)
    }

    /// Brings the balancers up to date. False: a cluster came or went, so the backends have to be bound anew.
    fn refresh(&self, bound: &Bound, snapshot: &Snapshot) -> bool {
        let routed = bound.routes.iter().flat_map(BoundRoutes::all);
        let named = bound.named.iter().flatten();
        let opaque = bound.opaque.iter().chain(named);
        opaque.chain(routed).all(|backend| {
            let now = snapshot
                .clusters
                .get(&backend.name)
                .zip(snapshot.endpoints.get(&backend.name));
            match (&backend.cluster, now) {
                (Some(balancer), Some((cluster, endpoints))) => {
                    balancer.refresh(cluster, endpoints, |endpoint| {
                        let load = backend.load.locality(&endpoint.locality);
                        Target::new(endpoint, cluster.connect_timeout, &self.shared, load)
                    });
                    true
                }
                (None, None) => true,
                _ => false,
            }
        })
    }

    fn make(
        &self,
        known: &mut Known,
        listener: &Arc<Listener>,
        routes: Option<&Arc<Routes>>,
        snapshot: &Snapshot,
    ) -> Bound {
        let service: Arc<str> = format!(
            "{}/{}:{}",
            listener.namespace, listener.service, listener.port
        )
        .into();
        let Known {
            clusters, copies, ..
        } = known;
        let mut bind = |route: &str, name: &Arc<str>, until: u64| BoundBackend {
            until,
            cluster: self.cluster(clusters, name, snapshot),
            name: name.clone(),
            requests: self.requests(&service, route, name),
            load: self.shared.metrics.loads().cluster(name),
        };
        let mut forwards = |route: &str, backends: &Backends, mirrors: &[snapshot::Mirror]| {
            let mut until = 0;
            let backends = backends.backends.iter().map(|backend| {
                until += u64::from(backend.weight);
                bind(route, &backend.cluster, until)
            });
            let backends = backends.collect();
            let mirrors = mirrors.iter().map(|one| {
                let room = copies.entry(one.cluster.clone());
                let room = room.or_insert_with(|| Arc::new(Semaphore::new(UNDER_WAY)));
                Mirror::new(bind(route, &one.cluster, 0), one.per_million, room.clone())
            });
            BoundRoute {
                backends,
                mirrors: mirrors.collect(),
            }
        };
        let opaque = listener
            .opaque
            .as_ref()
            .map(|opaque| forwards("", opaque, &[]).backends)
            .unwrap_or_default();
        let named = listener.named.iter();
        let named = named.map(|one| forwards("", &one.backends, &[]).backends);
        let named = named.collect();
        let of_route = |route: &Route| match &route.action {
            RouteAction::Forward(forward) => {
                forwards(&route.name, &forward.backends, &forward.mirrors)
            }
            // The proxy answers by itself; its answers are counted under no backend.
            RouteAction::Redirect(_) | RouteAction::Respond(_) => BoundRoute::default(),
        };
        let routes = routes.map(|routes| BoundRoutes {
            routes: routes.clone(),
            bound: routes.routes.iter().map(of_route).collect(),
        });
        Bound {
            listener: listener.clone(),
            unrouted: self.requests(&service, "", ""),
            service,
            routes,
            opaque,
            named,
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

    /// The balancer of a cluster, one for all who use it.
    fn cluster(
        &self,
        clusters: &mut HashMap<Arc<str>, Arc<Cluster>>,
        name: &Arc<str>,
        snapshot: &Snapshot,
    ) -> Option<Arc<Cluster>> {
        let cluster = snapshot.clusters.get(name)?;
        let endpoints = snapshot.endpoints.get(name)?;
        let load = self.shared.metrics.loads().cluster(name);
        let make = |endpoint: &Endpoint| {
            let load = load.locality(&endpoint.locality);
            Target::new(endpoint, cluster.connect_timeout, &self.shared, load)
        };
        if let Some(balancer) = clusters.get(name) {
            balancer.refresh(cluster, endpoints, make);
            return Some(balancer.clone());
        }
        let ejections = self.shared.metrics.ejections(name);
        let balancer = Balancer::new(
            cluster.clone(),
            endpoints.clone(),
            self.here.clone(),
            ejections,
            make,
        );
        let balancer = Arc::new(balancer);
        clusters.insert(name.clone(), balancer.clone());
        Some(balancer)
    }
}

impl Bound {
    /// Where a connection goes that is no HTTP, by what it has said. Empty: nowhere.
    pub(super) fn backends(&self, first: &[u8]) -> &[BoundBackend] {
        if self.named.is_empty() {
            return &self.opaque;
        }
        let Asked::For(name) = asked(first) else {
            return &[];
        };
        let named = self.listener.named.iter().zip(&self.named);
        let fitting = named.filter_map(|(one, backends)| Some((one.fits(&name)?, backends)));
        let best = fitting.max_by_key(|(exactness, _)| *exactness);
        best.map_or(&[], |(_, backends)| backends)
    }

    fn same(&self, listener: &Arc<Listener>, routes: Option<&Arc<Routes>>) -> bool {
        let own = self.routes.as_ref().map(|bound| &bound.routes);
        Arc::ptr_eq(&self.listener, listener)
            && match (own, routes) {
                (Some(own), Some(routes)) => Arc::ptr_eq(own, routes),
                (None, None) => true,
                _ => false,
            }
    }
}

impl Known {
    /// Forgets what the snapshot no longer has, each time that there is twice as much as the last time. Metrics keep the series of
    /// what is known here.
    fn make_room(&mut self, snapshot: &Snapshot) {
        if self.bindings.len() + self.clusters.len() < self.room {
            return;
        }
        self.bindings
            .retain(|name, _| snapshot.listeners.contains_key(name));
        self.clusters
            .retain(|name, _| snapshot.clusters.contains_key(name));
        self.copies
            .retain(|name, _| snapshot.clusters.contains_key(name));
        self.room = KEPT.max(2 * (self.bindings.len() + self.clusters.len()));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::snapshot::{Named, Protocol};
    use crate::testing::Authority;
    use crate::testing::pair::{OUT, Proxy, called, free};

    #[tokio::test]
    async fn a_destination_that_nobody_looks_at_again_keeps_no_earlier_snapshot() {
        let snapshot = called(free(), Protocol::Http1, Vec::new());
        let proxy = Proxy::new(&Authority::new(), "web", snapshot);
        let bindings = Bindings::new(proxy.shared.clone(), Locality::default());
        let _binding = bindings.current(&OUT.into(), None).unwrap();
        let before = proxy.shared.snapshot(Arc::downgrade);
        proxy.change(|_| {});
        assert!(before.upgrade().is_none());
    }

    #[tokio::test]
    async fn destinations_that_are_gone_are_forgotten() {
        let snapshot = called(free(), Protocol::Http1, Vec::new());
        let listener = snapshot.listeners[OUT].clone();
        let proxy = Proxy::new(&Authority::new(), "web", snapshot);
        let bindings = Bindings::new(proxy.shared.clone(), Locality::default());
        for pod in 0..1_000 {
            let name: Arc<str> = format!("out/pod-{pod}").into();
            let only = [(name.clone(), listener.clone())];
            proxy.change(|snapshot| snapshot.listeners = Named::from_iter(only));
            bindings.current(&name, None).unwrap();
        }
        let known = bindings.known.lock().unwrap();
        assert!(known.bindings.len() <= KEPT, "{}", known.bindings.len());
    }
}
