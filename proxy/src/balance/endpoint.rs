//! One endpoint: how long it takes, how much it has to do, whether it is left alone.

use super::ejection::FailureRecord;
use super::latency::PeakEwma;
use crate::snapshot::{Endpoint, MeshAddress, OutlierConfig};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// What a failure counts as: an endpoint that refuses at once must not look like the fastest one.
const FAILURE_PENALTY: Duration = Duration::from_secs(1);
/// Latencies less than so many times apart are the same: on one machine the scheduler alone makes such a difference.
const LATENCY_TOLERANCE: f64 = 2.0;

/// What makes an endpoint the same one in the next snapshot. Pods take over each other's addresses: the next one is not judged by the last.
pub(super) type EndpointKey = (SocketAddr, Arc<str>, Option<MeshAddress>);

pub(super) fn key(endpoint: &Endpoint) -> EndpointKey {
    let workload = endpoint.workload.clone();
    (endpoint.address, workload, endpoint.mesh.clone())
}

/// How a request or a connection went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// It was answered, and not with a 5xx or a gRPC status that stands for one.
    Success,
    /// It was answered with a 5xx other than 502, 503, 504.
    ServerError,
    /// It was answered with 502, 503, 504, or not at all.
    GatewayFailure,
}

/// An endpoint and what is known of it.
#[derive(Debug)]
pub struct EndpointState<T> {
    /// As the snapshot has it.
    pub endpoint: Endpoint,
    /// What the caller keeps with it.
    pub data: Arc<T>,
    stats: Arc<EndpointStats>,
}

/// What outlives a change of the endpoint's other properties.
#[derive(Debug)]
struct EndpointStats {
    in_flight: AtomicU32,
    latency: Mutex<PeakEwma>,
    record: Mutex<FailureRecord>,
    /// Nanoseconds after `start` until which it is ejected.
    ejected_until: AtomicU64,
    start: Instant,
}

impl<T> EndpointState<T> {
    pub(super) fn new(endpoint: Endpoint, data: T) -> Self {
        let start = Instant::now();
        Self {
            endpoint,
            data: Arc::new(data),
            stats: Arc::new(EndpointStats {
                in_flight: AtomicU32::new(0),
                latency: Mutex::default(),
                record: Mutex::default(),
                ejected_until: AtomicU64::new(0),
                start,
            }),
        }
    }

    /// The same endpoint as a later snapshot has it.
    pub(super) fn with_endpoint(self: &Arc<Self>, endpoint: &Endpoint) -> Arc<Self> {
        if self.endpoint == *endpoint {
            return self.clone();
        }
        Arc::new(Self {
            endpoint: endpoint.clone(),
            data: self.data.clone(),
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

    fn weight(&self) -> f64 {
        f64::from(self.endpoint.weight.max(1))
    }

    /// Requests under way, for its weight.
    pub(super) fn weighted_load(&self) -> f64 {
        f64::from(self.stats.in_flight.load(Ordering::Relaxed)) / self.weight()
    }

    /// Whether it is the better one of two: latency times load decides, or load alone where both are about as fast.
    pub(super) fn cheaper_than(&self, other: &Self, now: Instant) -> bool {
        let ((latency, load), (their_latency, their_load)) = (self.cost(now), other.cost(now));
        if latency < their_latency * LATENCY_TOLERANCE
            && their_latency < latency * LATENCY_TOLERANCE
        {
            return load < their_load;
        }
        latency * load < their_latency * their_load
    }

    /// How long it takes, and what it has to do with one request more, for its weight.
    fn cost(&self, now: Instant) -> (f64, f64) {
        let pending = self.stats.in_flight.load(Ordering::Relaxed);
        let latency = self.stats.latency().get(now, pending > 0);
        (latency, (f64::from(pending) + 1.0) / self.weight())
    }

    #[cfg(test)]
    pub(super) fn latency(&self, now: Instant) -> f64 {
        self.cost(now).0
    }

    /// Counts the outcome; true where it is ejected now.
    pub(super) fn record_outcome(
        &self,
        outlier: &OutlierConfig,
        outcome: AttemptOutcome,
        now: Instant,
        can_eject: impl FnOnce() -> bool,
    ) -> bool {
        let record = &self.stats.record;
        let mut record = record.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(time) = record.record(outlier, outcome, now, self.is_ejected(now), can_eject)
        else {
            return false;
        };
        let until = self.stats.nanos(now + time);
        self.stats
            .ejected_until
            .store(until.max(1), Ordering::Relaxed);
        true
    }
}

impl EndpointStats {
    fn latency(&self) -> std::sync::MutexGuard<'_, PeakEwma> {
        self.latency.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn nanos(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.start).as_nanos();
        u64::try_from(since).unwrap_or(u64::MAX)
    }
}

/// A picked endpoint, counted as busy until this is dropped.
#[derive(Debug)]
pub struct EndpointLease<T> {
    /// Who was picked.
    pub state: Arc<EndpointState<T>>,
    since: Instant,
    /// Nanoseconds after `since` that it took to connect.
    connecting: AtomicU64,
    /// Whether it is known how it went.
    recorded: AtomicBool,
}

impl<T> EndpointLease<T> {
    /// Of an endpoint that gets a request, or a connection, now.
    pub fn new(state: Arc<EndpointState<T>>, since: Instant) -> Self {
        state.stats.in_flight.fetch_add(1, Ordering::Relaxed);
        Self {
            state,
            since,
            connecting: AtomicU64::new(0),
            recorded: AtomicBool::new(false),
        }
    }

    /// There is a connection now. That the first request had to wait for it says nothing of the next ones.
    pub fn record_connected(&self, now: Instant) {
        let waited = now.saturating_duration_since(self.since).as_nanos();
        let waited = u64::try_from(waited).unwrap_or(u64::MAX);
        self.connecting.store(waited, Ordering::Relaxed);
    }

    /// The first byte of the answer is here.
    pub fn record_response(&self, now: Instant) {
        self.record_latency(self.elapsed(now), now);
    }

    /// There will be no answer.
    pub fn record_failure(&self, now: Instant) {
        self.record_latency(self.elapsed(now).max(FAILURE_PENALTY), now);
    }

    /// What became of it says nothing of the endpoint.
    pub fn skip_recording(&self) {
        self.recorded.store(true, Ordering::Relaxed);
    }

    fn elapsed(&self, now: Instant) -> Duration {
        let connecting = Duration::from_nanos(self.connecting.load(Ordering::Relaxed));
        now.saturating_duration_since(self.since)
            .saturating_sub(connecting)
    }

    fn record_latency(&self, elapsed: Duration, now: Instant) {
        self.recorded.store(true, Ordering::Relaxed);
        self.state.stats.latency().add(elapsed.as_secs_f64(), now);
    }

    /// The caller has gone before there was an answer. An endpoint that hangs is known by nothing else: it takes at least this long.
    fn record_cancelled(&self, now: Instant) {
        let waited = now
            .saturating_duration_since(self.since)
            .min(FAILURE_PENALTY);
        let mut latency = self.state.stats.latency();
        if waited.as_secs_f64() > latency.get(now, true) {
            latency.add(waited.as_secs_f64(), now);
        }
    }
}

impl<T> Drop for EndpointLease<T> {
    fn drop(&mut self) {
        if !self.recorded.load(Ordering::Relaxed) {
            self.record_cancelled(Instant::now());
        }
        self.state.stats.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
