//! Which endpoint gets a request or a connection. What is learnt of an endpoint survives every change of the snapshot.

mod ejection;
mod endpoint;
mod hashing;
mod latency;
mod circuit_breaker;
mod tiers;

pub use circuit_breaker::{CircuitPermit, Overloaded, RetryPermit};
pub use endpoint::{AttemptOutcome, EndpointLease, EndpointState};
pub use hashing::hash;

use crate::snapshot::{Balancing, Cluster, Endpoint, EndpointHealth, Endpoints, HashKey, Locality};
use arc_swap::ArcSwap;
use circuit_breaker::InFlight;
use hashing::HashTable;
use http::header::HOST;
use http::request::Parts;
use prometheus_client::metrics::counter::Counter;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tiers::LocalityTiers;
use tokio::time::Instant;

/// One cluster's endpoints and what is known of them. `T` is what the caller keeps with each endpoint: its connections.
#[derive(Debug)]
pub struct Balancer<T> {
    state: ArcSwap<BalancerState<T>>,
    counts: Arc<InFlight>,
    next_turn: AtomicUsize,
    ejections: Arc<Counter>,
    locality: Locality,
}

#[derive(Debug)]
struct BalancerState<T> {
    cluster: Arc<Cluster>,
    source: Arc<Endpoints>,
    endpoints: Vec<Arc<EndpointState<T>>>,
    tiers: LocalityTiers,
    table: Option<HashTable>,
}

impl<T> Balancer<T> {
    /// A balancer of a workload that stands at `here`. `make` gives what is kept with an endpoint.
    pub fn new(
        cluster: Arc<Cluster>,
        source: Arc<Endpoints>,
        locality: Locality,
        ejections: Arc<Counter>,
        make_data: impl Fn(&Endpoint) -> T,
    ) -> Self {
        let state = BalancerState::new(cluster, source, &locality, &HashMap::new(), make_data);
        Self {
            state: ArcSwap::from_pointee(state),
            counts: Arc::default(),
            next_turn: AtomicUsize::new(0),
            ejections,
            locality,
        }
    }

    /// Takes over what the snapshot says now. Cheap where nothing changed.
    pub fn refresh(
        &self,
        cluster: &Arc<Cluster>,
        source: &Arc<Endpoints>,
        make_data: impl Fn(&Endpoint) -> T,
    ) {
        let state = self.state.load();
        if Arc::ptr_eq(&state.cluster, cluster) && Arc::ptr_eq(&state.source, source) {
            return;
        }
        // What is kept with an endpoint was made with the time that connecting may take.
        let same_timeout = state.cluster.connect_timeout == cluster.connect_timeout;
        let previous = state
            .endpoints
            .iter()
            .filter(|_| same_timeout)
            .map(|previous| (previous.key(), previous.clone()))
            .collect();
        let next = BalancerState::new(
            cluster.clone(),
            source.clone(),
            &self.locality,
            &previous,
            make_data,
        );
        self.state.store(Arc::new(next));
    }

    /// How long connecting to an endpoint may take.
    pub fn connect_timeout(&self) -> Duration {
        self.state.load().cluster.connect_timeout
    }

    /// What `pick` hashes for a request: the header that the cluster names, or `client`.
    pub fn hash_key(&self, client: u64, request: &Parts) -> u64 {
        let state = self.state.load();
        match &state.cluster.balancing {
            Balancing::RingHash(HashKey::Header(name))
            | Balancing::Maglev(HashKey::Header(name)) => {
                // HTTP/2 has the host in the target; where there is one, `Host` does not count (RFC 9112 §3.2.2).
                let host = request.uri.authority().filter(|_| *name == HOST);
                let host = host.map(|host| host.as_str().as_bytes());
                let value = host.or_else(|| Some(request.headers.get(name)?.as_bytes()));
                value.map_or(client, hash)
            }
            _ => client,
        }
    }

    /// Picks an endpoint, not one of `tried` where there is another. None: there is no endpoint at all.
    /// `key` is what a hashing balancer hashes.
    pub fn pick(
        &self,
        now: Instant,
        key: u64,
        tried: &[Arc<EndpointState<T>>],
    ) -> Option<EndpointLease<T>> {
        let state = self.state.load();
        let endpoints = &state.endpoints;
        // The next try rather goes to an endpoint that was ejected, and may be back, than to one that has just failed it.
        let untried = |index: usize| !contains(tried, &endpoints[index]);
        let usable = |index: usize| !endpoints[index].is_ejected(now) && untried(index);
        if let Some(table) = &state.table {
            let index = table
                .pick(key, usable)
                .or_else(|| table.pick(key, untried))
                .or_else(|| table.pick(key, |_| true))?;
            return Some(EndpointLease::new(endpoints[index].clone(), now));
        }
        let random = rand::random::<u64>();
        // Nothing healthy is left: rather any endpoint than none, else one bad moment of all is made an outage.
        let tiers = &state.tiers;
        let tier = tiers
            .choose(random, usable)
            .or_else(|| tiers.choose(random, untried).filter(|_| !tried.is_empty()))
            .or_else(|| tiers.choose(random, |index| !endpoints[index].is_ejected(now)))
            .unwrap_or_else(|| tiers.all());
        let index = match state.cluster.balancing {
            Balancing::RoundRobin => self.round_robin(tier, usable),
            Balancing::LeastRequest => two_choices(tier, usable, |a, b| {
                endpoints[a].weighted_load() < endpoints[b].weighted_load()
            }),
            _ => two_choices(tier, usable, |a, b| {
                endpoints[a].cheaper_than(&endpoints[b], now)
            }),
        };
        let fallback = || {
            let start = usize::try_from(random).unwrap_or(0) % tier.len().max(1);
            let position = first_usable(tier, start, untried).unwrap_or(start);
            tier.get(position).copied()
        };
        let index = index.or_else(fallback)?;
        Some(EndpointLease::new(endpoints[index].clone(), now))
    }

    /// The endpoint with which is kept what `is_it` looks for.
    pub fn find(&self, predicate: impl Fn(&T) -> bool) -> Option<Arc<EndpointState<T>>> {
        let state = self.state.load();
        let mut endpoints = state.endpoints.iter();
        endpoints
            .find(|endpoint| predicate(&endpoint.data))
            .cloned()
    }

    fn round_robin(&self, tier: &[usize], usable: impl Fn(usize) -> bool) -> Option<usize> {
        let start = self.next_turn.fetch_add(1, Ordering::Relaxed);
        (0..tier.len())
            .map(|step| tier[start.wrapping_add(step) % tier.len()])
            .find(|index| usable(*index))
    }

    /// Whether there is an endpoint beside those of `tried`.
    pub fn has_other(&self, tried: &[Arc<EndpointState<T>>]) -> bool {
        let state = self.state.load();
        state
            .endpoints
            .iter()
            .any(|endpoint| !contains(tried, endpoint))
    }

    /// Says how a request or connection to a picked endpoint went.
    pub fn report(&self, endpoint: &EndpointState<T>, outcome: AttemptOutcome, now: Instant) {
        let state = self.state.load();
        let Some(outlier) = &state.cluster.outlier else {
            return;
        };
        let ejected_count = || {
            state
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.is_ejected(now))
                .count()
        };
        let can_eject = || ejection::can_eject(outlier, state.endpoints.len(), ejected_count());
        if endpoint.record_outcome(outlier, outcome, now, can_eject) {
            self.ejections.inc();
            tracing::info!(
                cluster = &*state.cluster.name,
                endpoint = %endpoint.endpoint.address,
                "ejected endpoint after failures (outlier detection)"
            );
        }
    }

    /// Counts a request, if the cluster takes one more.
    pub fn try_request(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.request(&self.state.load().cluster.limits)
    }

    /// Counts a connection, if the cluster takes one more.
    pub fn try_connection(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.connection(&self.state.load().cluster.limits)
    }

    /// Counts a request that waits for a connection, if one more may.
    pub fn try_pending(&self) -> Result<CircuitPermit, Overloaded> {
        self.counts.pending(&self.state.load().cluster.limits)
    }

    /// Counts a retry, if the budget has room.
    pub fn try_retry(&self) -> Option<RetryPermit> {
        self.counts
            .retry(&self.state.load().cluster.limits.retry_budget)
    }
}

fn contains<T>(tried: &[Arc<EndpointState<T>>], endpoint: &Arc<EndpointState<T>>) -> bool {
    tried.iter().any(|other| Arc::ptr_eq(other, endpoint))
}

/// The cheaper of two usable endpoints drawn at random (Mitzenmacher, "The Power of Two Choices").
fn two_choices(
    tier: &[usize],
    usable: impl Fn(usize) -> bool,
    cheaper: impl Fn(usize, usize) -> bool,
) -> Option<usize> {
    let count = tier.len();
    if count == 0 {
        return None;
    }
    let random = rand::random::<u64>();
    let first = usize::try_from(random >> 32).unwrap_or(0) % count;
    let first = first_usable(tier, first, &usable)?;
    if count == 1 {
        return Some(tier[first]);
    }
    let step = 1 + usize::try_from(random & 0xffff_ffff).unwrap_or(0) % (count - 1);
    let second = first_usable(tier, (first + step) % count, &usable)?;
    let (first, second) = (tier[first], tier[second]);
    Some(if cheaper(second, first) {
        second
    } else {
        first
    })
}

/// The first usable place at or after `start`.
fn first_usable(tier: &[usize], start: usize, usable: impl Fn(usize) -> bool) -> Option<usize> {
    (0..tier.len())
        .map(|step| (start + step) % tier.len())
        .find(|position| usable(tier[*position]))
}

impl<T> BalancerState<T> {
    fn new(
        cluster: Arc<Cluster>,
        source: Arc<Endpoints>,
        locality: &Locality,
        previous: &HashMap<endpoint::EndpointKey, Arc<EndpointState<T>>>,
        make_data: impl Fn(&Endpoint) -> T,
    ) -> Self {
        let state = |endpoint: &Endpoint| match previous.get(&endpoint::key(endpoint)) {
            Some(previous) => previous.with_endpoint(endpoint),
            None => Arc::new(EndpointState::new(endpoint.clone(), make_data(endpoint))),
        };
        let healthy = |endpoint: &&Endpoint| endpoint.health == EndpointHealth::Healthy;
        let mut eligible: Vec<_> = source.endpoints.iter().filter(healthy).map(state).collect();
        if eligible.is_empty() {
            eligible = source.endpoints.iter().map(state).collect();
        }
        let tiers = LocalityTiers::new(eligible.iter().map(|state| &state.endpoint), locality);
        let table = match cluster.balancing {
            Balancing::RingHash(_) => Some(HashTable::ring(&eligible)),
            Balancing::Maglev(_) => Some(HashTable::maglev(&eligible)),
            _ => None,
        };
        Self {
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
