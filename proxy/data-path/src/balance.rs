//! Load balancing: picks the endpoint for a request or connection. Per-endpoint statistics survive
//! snapshot updates.
//!
//! `history` decides which endpoints to avoid, and `picker` picks among the others. Both take time
//! and randomness as arguments, so that `tests/simulation` can search for an incident in which they
//! do worse than plain round-robin.

mod affinity;
mod ejection;
mod avoidance;
mod credit;
mod latency;
mod history;
mod endpoint;
mod failover;
mod hashing;
mod lease;
mod circuit_breaker;
mod rotation;
mod tiers;
mod picker;

pub use affinity::Affinities;
pub(crate) use circuit_breaker::{CircuitPermit, Overloaded, RetryPermit};
pub(crate) use endpoint::{AttemptOutcome, EndpointState};
pub(crate) use hashing::hash;
pub(crate) use lease::{EndpointLease, Verdict};

use arc_swap::ArcSwap;
use circuit_breaker::InFlight;
use hashing::HashTable;
use history::ClusterHistory;
use http::header::HOST;
use http::request::Parts;
use parking_lot::Mutex;
use picker::Picker;
use prometheus_client::metrics::counter::Counter;
use proxy_rules::snapshot::{
    Balancing, Cluster, Endpoint, EndpointHealth, Endpoints, HashKey, Locality,
};
use rand::Rng;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tiers::LocalityTiers;
use tokio::time::Instant;

/// The load balancer of one cluster. `T` is the caller's per-endpoint data, such as its
/// connections.
#[derive(Debug)]
pub(crate) struct Balancer<T> {
    state: ArcSwap<BalancerState<T>>,
    counts: Arc<InFlight>,
    ejections: Arc<Counter>,
    locality: Locality,
    affinities: Affinities,
}

#[derive(Debug)]
struct BalancerState<T> {
    cluster: Arc<Cluster>,
    source: Arc<Endpoints>,
    endpoints: Vec<Arc<EndpointState<T>>>,
    tiers: LocalityTiers,
    table: Option<HashTable>,
    /// The index of each endpoint in `table` by its hash, if the cluster has session affinity.
    by_hash: HashMap<u64, usize>,
    history: Arc<Mutex<ClusterHistory>>,
    /// Whether some endpoints are in peered meshes.
    spans_meshes: bool,
}

impl<T> Balancer<T> {
    /// Creates a balancer for a workload in the given locality. `make_data` creates the
    /// per-endpoint data.
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        source: Arc<Endpoints>,
        locality: Locality,
        ejections: Arc<Counter>,
        make_data: impl Fn(&Endpoint) -> T,
    ) -> Self {
        let state = BalancerState::new(cluster, source, &locality, None, make_data);
        Self {
            state: ArcSwap::from_pointee(state),
            counts: Arc::default(),
            ejections,
            locality,
            affinities: Affinities::default(),
        }
    }

    /// Shares the clients' sessions with other balancers.
    pub(crate) fn with_affinities(self, affinities: Affinities) -> Self {
        Self { affinities, ..self }
    }

    /// Updates the balancer from the current snapshot. Cheap if nothing changed.
    pub(crate) fn refresh(
        &self,
        cluster: &Arc<Cluster>,
        source: &Arc<Endpoints>,
        now: Instant,
        make_data: impl Fn(&Endpoint) -> T,
    ) {
        let state = self.state.load();
        if Arc::ptr_eq(&state.cluster, cluster) && Arc::ptr_eq(&state.source, source) {
            return;
        }
        let (cluster, source) = (cluster.clone(), source.clone());
        let next = BalancerState::new(
            cluster,
            source,
            &self.locality,
            Some((&state, now)),
            make_data,
        );
        self.state.store(Arc::new(next));
    }

    /// Returns a request's hash key for `pick`: the configured header's hash, or else `client`.
    pub(crate) fn hash_key(&self, client: u64, request: &Parts) -> u64 {
        let state = self.state.load();
        match &state.cluster.balancing {
            Balancing::RingHash(HashKey::Header(name))
            | Balancing::Maglev(HashKey::Header(name)) => {
                // HTTP/2 carries the host in the URI authority, which overrides `Host` (RFC 9112
                // §3.2.2).
                let host = request.uri.authority().filter(|_| *name == HOST);
                let host = host.map(|host| host.as_str().as_bytes());
                let value = host.or_else(|| Some(request.headers.get(name)?.as_bytes()));
                value.map_or(client, hash)
            }
            _ => client,
        }
    }

    /// Picks an endpoint, avoiding those in `tried` if possible. Returns `None` only if the cluster
    /// is empty. Hashing balancers use `key`.
    pub(crate) fn pick(
        &self,
        now: Instant,
        key: u64,
        tried: &[Arc<EndpointState<T>>],
        rng: &mut impl Rng,
    ) -> Option<EndpointLease<T>> {
        let state = self.state.load();
        let endpoints = &state.endpoints;
        // A retry prefers an ejected endpoint, which may have recovered, to one that just failed
        // it.
        let untried = |index: usize| !contains(tried, &endpoints[index]);
        let candidates = (state.spans_meshes && !tried.is_empty())
            .then(|| failover::retry_candidates(endpoints, tried, now))
            .flatten();
        let usable = |index: usize| match &candidates {
            Some(candidates) => candidates[index],
            None => !endpoints[index].is_ejected(now) && untried(index),
        };
        // A hash table omits the other meshes, one of which may be the first to recover.
        if let Some(table) = &state.table
            && !state.is_ejected_everywhere(now)
        {
            let session = self.session_endpoint(&state, key, now);
            let index = session
                .filter(|index| usable(*index))
                .or_else(|| table.pick(key, usable))
                .or_else(|| state.failover_pick(key, usable))
                .or_else(|| table.pick(key, untried))
                .or_else(|| table.pick(key, |_| true))?;
            return Some(EndpointLease::new(endpoints[index].clone(), now));
        }
        let picker = |usable| Picker {
            cluster: &state.cluster,
            endpoints,
            usable,
            now,
        };
        let is_other = |index| !tried.is_empty() && untried(index);
        let is_available = |index: usize| !endpoints[index].is_ejected(now);
        let conditions: [&dyn Fn(usize) -> bool; 3] = [&usable, &is_other, &is_available];
        let index = conditions
            .into_iter()
            .find_map(|usable| picker(usable).pick(state.tiers.choose(usable, rng)?, rng))
            // Panic mode: use any endpoint, so that a brief failure of all is not an outage.
            .or_else(|| picker(&|_| true).pick(std::slice::from_ref(&state.tiers.all), rng))?;
        Some(EndpointLease::new(endpoints[index].clone(), now))
    }

    /// Returns the endpoint of the client `key`, if the cluster has session affinity. An ejection
    /// does not end a session.
    fn session_endpoint(&self, state: &BalancerState<T>, key: u64, now: Instant) -> Option<usize> {
        let timeout = state.cluster.affinity_timeout?;
        let fresh = state.endpoints[state.table.as_ref()?.pick(key, |_| true)?].hash;
        let is_listed = |endpoint| state.by_hash.contains_key(&endpoint);
        let session = (hash(state.cluster.name.as_bytes()), key);
        let endpoint = self
            .affinities
            .renew(session, fresh, is_listed, timeout, now);
        state.by_hash.get(&endpoint).copied()
    }

    /// Returns the endpoint whose data satisfies `predicate`.
    pub(crate) fn find(&self, predicate: impl Fn(&T) -> bool) -> Option<Arc<EndpointState<T>>> {
        let state = self.state.load();
        let mut endpoints = state.endpoints.iter();
        endpoints
            .find(|endpoint| predicate(&endpoint.data))
            .cloned()
    }

    /// Returns the endpoint that satisfies `predicate`, if it is healthy and not ejected.
    pub(crate) fn find_available(
        &self,
        now: Instant,
        predicate: impl Fn(&Endpoint) -> bool,
    ) -> Option<Arc<EndpointState<T>>> {
        let state = self.state.load();
        let found = state.endpoints.iter().find(|it| predicate(&it.endpoint))?;
        let is_healthy = found.endpoint.health == EndpointHealth::Healthy;
        (is_healthy && !found.is_ejected(now)).then(|| Arc::clone(found))
    }

    /// Returns whether all endpoints are unhealthy, and opaque connections may not use those.
    pub(crate) fn lacks_healthy_endpoint(&self) -> bool {
        let state = self.state.load();
        let first = state.endpoints.first().map(|it| it.endpoint.health);
        state.cluster.opaque_needs_healthy && first == Some(EndpointHealth::Unhealthy)
    }

    /// Returns whether an endpoint exists that is not in `tried`.
    pub(crate) fn has_other(&self, tried: &[Arc<EndpointState<T>>]) -> bool {
        let state = self.state.load();
        state
            .endpoints
            .iter()
            .any(|endpoint| !contains(tried, endpoint))
    }

    /// Records the outcome of a request or connection, for outlier ejection. Returns the end of the
    /// ejection that it causes.
    pub(crate) fn report(
        &self,
        endpoint: &EndpointState<T>,
        outcome: AttemptOutcome,
        now: Instant,
    ) -> Option<Weak<Instant>> {
        let state = self.state.load();
        let outlier = state.cluster.outlier.as_ref()?;
        if outcome == AttemptOutcome::Success
            && state.spans_meshes
            && endpoint.is_ejected(now)
            && !state.has_working_endpoint(now)
        {
            failover::restore_mesh(&state.endpoints, &endpoint.endpoint);
        }
        let ejected_count = || {
            state
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.is_ejected(now))
                .count()
        };
        let can_eject = || ejection::can_eject(outlier, state.endpoints.len(), ejected_count());
        let until = endpoint.record_outcome(outlier, outcome, now, can_eject)?;
        if state.spans_meshes {
            endpoint.start_probation();
        }
        self.ejections.inc();
        tracing::info!(
            cluster = &*state.cluster.name,
            endpoint = %endpoint.endpoint.address,
            "ejected endpoint after failures (outlier detection)"
        );
        Some(until)
    }

    /// Returns whether a cluster that spans meshes has moved an endpoint's traffic to others.
    pub(crate) fn has_failed_over(&self, from: &EndpointState<T>, now: Instant) -> bool {
        let state = self.state.load();
        state.spans_meshes && from.is_ejected(now) && state.has_working_endpoint(now)
    }

    /// Acquires a request permit from the circuit breaker.
    pub(crate) fn try_request(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.request(&self.state.load().cluster.limits)
    }

    /// Acquires a connection permit from the circuit breaker.
    pub(crate) fn try_connection(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.connection(&self.state.load().cluster.limits)
    }

    /// Acquires a circuit breaker permit for a request that waits for a connection.
    pub(crate) fn try_pending(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.pending(&self.state.load().cluster.limits)
    }

    /// Acquires a permit from the retry budget.
    pub(crate) fn try_retry(&self) -> Option<RetryPermit> {
        self.counts
            .retry(&self.state.load().cluster.limits.retry_budget)
    }
}

fn contains<T>(tried: &[Arc<EndpointState<T>>], endpoint: &Arc<EndpointState<T>>) -> bool {
    tried.iter().any(|other| Arc::ptr_eq(other, endpoint))
}

/// Returns the endpoints of the lowest failover rank, which are first.
fn first_rank<T>(endpoints: &[Arc<EndpointState<T>>]) -> &[Arc<EndpointState<T>>] {
    let mut ranks = endpoints.chunk_by(|a, b| a.endpoint.rank == b.endpoint.rank);
    ranks.next().unwrap_or_default()
}

impl<T> BalancerState<T> {
    fn has_working_endpoint(&self, now: Instant) -> bool {
        self.endpoints.iter().any(|it| it.is_working(now))
    }

    fn is_ejected_everywhere(&self, now: Instant) -> bool {
        self.spans_meshes && self.endpoints.iter().all(|it| it.is_ejected(now))
    }

    /// Picks by `key` among the endpoints that a hash table omits for their rank.
    fn failover_pick(&self, key: u64, usable: impl Fn(usize) -> bool) -> Option<usize> {
        let others = first_rank(&self.endpoints).len()..self.endpoints.len();
        let start = others.start + usize::try_from(key).unwrap_or(0) % others.len().max(1);
        let mut from_start = (start..others.end).chain(others.start..start);
        from_start.find(|index| usable(*index))
    }

    fn new(
        cluster: Arc<Cluster>,
        source: Arc<Endpoints>,
        locality: &Locality,
        update: Option<(&Self, Instant)>,
        make_data: impl Fn(&Endpoint) -> T,
    ) -> Self {
        // Per-endpoint data embeds these settings, so rebuild it if they change.
        let update = update.filter(|(previous, _)| {
            previous.cluster.connect_timeout == cluster.connect_timeout
                && previous.cluster.last_connect_timeout == cluster.last_connect_timeout
                && previous.cluster.external == cluster.external
                && previous.cluster.backend_tls == cluster.backend_tls
                && previous.cluster.sidecars_originate_tls == cluster.sidecars_originate_tls
                && previous.cluster.is_http2 == cluster.is_http2
        });
        // The age of the first endpoints is unknown, and most are old.
        let (previous, added) = update.unzip();
        let history = previous.map_or_else(Arc::default, |previous| previous.history.clone());
        let known = previous.iter().flat_map(|previous| &previous.endpoints);
        let known: HashMap<_, _> = known.map(|state| (state.key(), state)).collect();
        let state = |endpoint: &Endpoint| match known.get(&endpoint::key(endpoint)) {
            Some(known) => known.with_endpoint(endpoint, added),
            None => Arc::new(EndpointState::new(
                endpoint.clone(),
                make_data(endpoint),
                added,
                history.clone(),
            )),
        };
        let healthy = |endpoint: &&Endpoint| endpoint.health == EndpointHealth::Healthy;
        let mut eligible: Vec<_> = source.endpoints.iter().filter(healthy).map(state).collect();
        if eligible.is_empty() {
            let unhealthy = |endpoint: &&Endpoint| endpoint.health == EndpointHealth::Unhealthy;
            eligible = source
                .endpoints
                .iter()
                .filter(unhealthy)
                .map(state)
                .collect();
        }
        eligible.sort_by_key(|state| state.endpoint.rank);
        let preferred = first_rank(&eligible);
        let tiers = LocalityTiers::new(eligible.iter().map(|state| &state.endpoint), locality);
        let table = match cluster.balancing {
            Balancing::RingHash(_) => Some(HashTable::ring(preferred)),
            Balancing::Maglev(_) => Some(HashTable::maglev(preferred)),
            _ => None,
        };
        let pinnable = preferred
            .iter()
            .filter(|_| cluster.affinity_timeout.is_some());
        Self {
            spans_meshes: eligible.iter().any(|state| state.endpoint.is_remote()),
            by_hash: pinnable.map(|state| state.hash).zip(0..).collect(),
            history,
            cluster,
            source,
            endpoints: eligible,
            tiers,
            table,
        }
    }
}

#[cfg(test)]
mod tests;
