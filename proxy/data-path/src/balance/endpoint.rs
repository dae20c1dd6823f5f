//! Per-endpoint load balancing state: history, requests in flight and ejection.

use super::ejection::FailureRecord;
use super::hashing::endpoint_hash;
use super::history::{ClusterHistory, EndpointHistory};
use parking_lot::Mutex;
use proxy_rules::snapshot::{Endpoint, MeshAddress, OutlierConfig, Protocol};
use std::mem::discriminant;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// An endpoint's identity across snapshots. Pods reuse addresses, and a new pod must not inherit
/// its predecessor's statistics.
pub(super) type EndpointKey = (SocketAddr, Arc<str>, Option<MeshAddress>, Protocol);

pub(super) fn key(endpoint: &Endpoint) -> EndpointKey {
    let workload = endpoint.workload.clone();
    (
        endpoint.address,
        workload,
        endpoint.mesh.clone(),
        endpoint.protocol,
    )
}

/// The outcome of a request or connection, for outlier ejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    /// A response that is neither a 5xx nor an equivalent gRPC status.
    Success,
    /// A 5xx response other than 502, 503 or 504.
    ServerError,
    /// A 502, 503 or 504 response, or no response.
    GatewayFailure,
}

/// An endpoint with its statistics.
#[derive(Debug)]
pub(crate) struct EndpointState<T> {
    /// The endpoint from the snapshot.
    pub endpoint: Endpoint,
    /// The caller's per-endpoint data.
    pub data: Arc<T>,
    /// The endpoint's identity for consistent hashing.
    pub(super) hash: u64,
    /// When it appeared or became healthy, unless that was before the balancer existed.
    pub(super) added: Option<Instant>,
    stats: Arc<EndpointStats>,
}

/// The statistics that survive changes to the endpoint's other properties.
#[derive(Debug)]
struct EndpointStats {
    in_flight: AtomicU32,
    history: Mutex<EndpointHistory>,
    /// Always locked before `history`.
    cluster: Arc<Mutex<ClusterHistory>>,
    record: Mutex<FailureRecord>,
    /// The end of the ejection, in nanoseconds after `start`.
    ejected_until: AtomicU64,
    start: Instant,
}

impl<T> EndpointState<T> {
    pub(super) fn new(
        endpoint: Endpoint,
        data: T,
        added: Option<Instant>,
        cluster: Arc<Mutex<ClusterHistory>>,
    ) -> Self {
        let start = Instant::now();
        Self {
            hash: endpoint_hash(&endpoint),
            added,
            endpoint,
            data: Arc::new(data),
            stats: Arc::new(EndpointStats {
                in_flight: AtomicU32::new(0),
                history: Mutex::default(),
                cluster,
                record: Mutex::default(),
                ejected_until: AtomicU64::new(0),
                start,
            }),
        }
    }

    /// Returns the state for the same endpoint in a later snapshot. `added` applies if its health
    /// has changed.
    pub(super) fn with_endpoint(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        added: Option<Instant>,
    ) -> Arc<Self> {
        if self.endpoint == *endpoint {
            return self.clone();
        }
        Arc::new(Self {
            endpoint: endpoint.clone(),
            data: self.data.clone(),
            hash: endpoint_hash(endpoint),
            added: if self.endpoint.health == endpoint.health {
                self.added
            } else {
                added
            },
            stats: self.stats.clone(),
        })
    }

    pub(super) fn key(&self) -> EndpointKey {
        key(&self.endpoint)
    }

    pub(super) fn is_ejected(&self, now: Instant) -> bool {
        let until = self.stats.ejected_until.load(Ordering::Relaxed);
        until != 0 && self.stats.nanos(now) < until
    }

    pub(super) fn weight(&self) -> f64 {
        f64::from(self.endpoint.weight.max(1))
    }

    /// Returns the requests in flight.
    pub(super) fn load(&self) -> f64 {
        f64::from(self.stats.in_flight.load(Ordering::Relaxed))
    }

    pub(super) fn in_flight(&self) -> &AtomicU32 {
        &self.stats.in_flight
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&EndpointHistory, &ClusterHistory) -> R) -> R {
        let cluster = self.stats.cluster.lock();
        read(&self.stats.history.lock(), &cluster)
    }

    /// Changes the endpoint's history, and logs a change of its state.
    pub(super) fn update<R>(
        &self,
        change: impl FnOnce(&mut EndpointHistory, &mut ClusterHistory) -> R,
    ) -> R {
        let mut cluster = self.stats.cluster.lock();
        let mut history = self.stats.history.lock();
        let before = discriminant(&history.avoidance);
        let result = change(&mut history, &mut cluster);
        if discriminant(&history.avoidance) != before {
            let Endpoint {
                address, workload, ..
            } = &self.endpoint;
            tracing::debug!(%address, %workload, state = ?history.avoidance, "the endpoint changed state");
        }
        result
    }

    /// Records an outcome and returns the end of the ejection that it causes.
    pub(super) fn record_outcome(
        &self,
        outlier: &OutlierConfig,
        outcome: AttemptOutcome,
        now: Instant,
        can_eject: impl FnOnce() -> bool,
    ) -> Option<Weak<Instant>> {
        let record = &self.stats.record;
        let mut record = record.lock();
        let time = record.record(outlier, outcome, now, self.is_ejected(now), can_eject)?;
        let until = self.stats.nanos(now + time);
        self.stats
            .ejected_until
            .store(until.max(1), Ordering::Relaxed);
        Some(Arc::downgrade(
            record.ejected_until.insert(Arc::new(now + time)),
        ))
    }

    /// Makes one failure after the current ejection enough for the next.
    pub(super) fn start_probation(&self) {
        self.stats.record.lock().is_on_probation = true;
    }

    pub(super) fn end_ejection(&self) {
        self.stats.record.lock().ejected_until = None;
        self.stats.ejected_until.store(0, Ordering::Relaxed);
    }

    /// Returns whether the endpoint is not ejected, and its last attempt has not failed.
    pub(super) fn is_working(&self, now: Instant) -> bool {
        !self.is_ejected(now) && !self.stats.record.lock().is_failing()
    }
}

impl EndpointStats {
    fn nanos(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.start).as_nanos();
        u64::try_from(since).unwrap_or(u64::MAX)
    }
}
