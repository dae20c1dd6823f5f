//! Counters for load reporting (LRS), by cluster and locality, as deltas since the last report.
//! They are looked up once per endpoint.

use parking_lot::{Mutex, MutexGuard};
use proxy_rules::snapshot::Locality;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// Twice the control plane's limit per proxy, because removed clusters stay until they are
/// reported. Further clusters are not reported.
const MAX_CLUSTERS: usize = 4_096;
/// Maximum localities per cluster. A mesh has a handful.
const MAX_LOCALITIES: usize = 64;

/// The load counters of all clusters. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LoadStats(Arc<Mutex<HashMap<Arc<str>, Arc<ClusterLoad>>>>);

/// The load counters of one cluster.
#[derive(Debug, Default)]
pub struct ClusterLoad {
    dropped: AtomicU64,
    localities: Mutex<HashMap<Locality, Arc<LocalityLoad>>>,
}

/// The load counters of the endpoints in one locality.
#[derive(Debug, Default)]
pub struct LocalityLoad {
    issued: AtomicU64,
    succeeded: AtomicU64,
    failed: AtomicU64,
    in_progress: AtomicU64,
    responses: AtomicU64,
    nanos: AtomicU64,
    opened: AtomicU64,
    connect_failures: AtomicU64,
    open: AtomicU64,
}

/// A locality's load since the last report. `in_progress` and `open` are current values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LocalityCounts {
    /// Requests sent, counting each attempt.
    pub issued: u64,
    /// Responses other than server errors.
    pub succeeded: u64,
    /// Server errors, and requests without a response.
    pub failed: u64,
    /// Requests in flight.
    pub in_progress: u64,
    /// Requests whose response has begun.
    pub responses: u64,
    /// Total time until those responses began.
    pub response_time: Duration,
    /// Opaque connections that were opened.
    pub opened: u64,
    /// Opaque connections that could not be opened.
    pub connect_failures: u64,
    /// Opaque connections that are open.
    pub open: u64,
}

/// A cluster's load since the last report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterCounts {
    /// The cluster's name.
    pub name: Arc<str>,
    /// Requests that were not sent, because of a circuit breaker or a lack of endpoints.
    pub dropped: u64,
    /// The localities that had any load.
    pub localities: Vec<(Locality, LocalityCounts)>,
}

impl LoadStats {
    /// Returns the counters of a cluster.
    pub fn cluster(&self, name: &Arc<str>) -> Arc<ClusterLoad> {
        let mut clusters = self.clusters();
        if let Some(existing) = clusters.get(name) {
            return existing.clone();
        }
        let new = Arc::<ClusterLoad>::default();
        if clusters.len() < MAX_CLUSTERS {
            clusters.insert(name.clone(), new.clone());
        }
        new
    }

    /// Returns and resets the nonzero counts, by cluster. Evicts clusters that are no longer in
    /// use.
    pub fn take(&self) -> Vec<ClusterCounts> {
        let mut taken = Vec::new();
        self.clusters().retain(|name, cluster| {
            // A user holds either the cluster or one of its localities.
            let held = Arc::strong_count(cluster) > 1;
            let (counts, in_use) = cluster.take(name);
            if counts.dropped > 0 || !counts.localities.is_empty() {
                taken.push(counts);
            }
            held || in_use
        });
        taken.sort_by(|a, b| a.name.cmp(&b.name));
        taken
    }

    fn clusters(&self) -> MutexGuard<'_, HashMap<Arc<str>, Arc<ClusterLoad>>> {
        self.0.lock()
    }
}

impl ClusterLoad {
    /// Counts a request that was not sent.
    pub fn record_drop(&self) {
        self.dropped.fetch_add(1, Relaxed);
    }

    /// Returns the counters of a locality.
    pub fn locality(&self, locality: &Locality) -> Arc<LocalityLoad> {
        let mut localities = self.localities();
        if let Some(existing) = localities.get(locality) {
            return existing.clone();
        }
        let new = Arc::<LocalityLoad>::default();
        if localities.len() < MAX_LOCALITIES {
            localities.insert(locality.clone(), new.clone());
        }
        new
    }

    /// Returns and resets the counts. Also returns whether any locality is still in use.
    fn take(&self, name: &Arc<str>) -> (ClusterCounts, bool) {
        let mut counts = ClusterCounts {
            name: name.clone(),
            dropped: self.dropped.swap(0, Relaxed),
            localities: Vec::new(),
        };
        let mut localities = self.localities();
        localities.retain(|locality, load| {
            let held = Arc::strong_count(load) > 1;
            let taken = load.take();
            if taken != LocalityCounts::default() {
                counts.localities.push((locality.clone(), taken));
            }
            held
        });
        (counts, !localities.is_empty())
    }

    fn localities(&self) -> MutexGuard<'_, HashMap<Locality, Arc<LocalityLoad>>> {
        self.localities.lock()
    }
}

impl LocalityLoad {
    /// Counts an opaque connection as open until the guard is dropped.
    pub fn track_connection(self: &Arc<Self>) -> ConnectionGuard {
        self.opened.fetch_add(1, Relaxed);
        self.open.fetch_add(1, Relaxed);
        ConnectionGuard(self.clone())
    }

    /// Counts an opaque connection that could not be opened.
    pub fn connect_failed(&self) {
        self.connect_failures.fetch_add(1, Relaxed);
    }

    fn take(&self) -> LocalityCounts {
        let taken = |count: &AtomicU64| count.swap(0, Relaxed);
        LocalityCounts {
            issued: taken(&self.issued),
            succeeded: taken(&self.succeeded),
            failed: taken(&self.failed),
            in_progress: self.in_progress.load(Relaxed),
            responses: taken(&self.responses),
            response_time: Duration::from_nanos(taken(&self.nanos)),
            opened: taken(&self.opened),
            connect_failures: taken(&self.connect_failures),
            open: self.open.load(Relaxed),
        }
    }
}

/// A guard that counts an opaque connection as open.
#[derive(Debug)]
pub struct ConnectionGuard(Arc<LocalityLoad>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// A guard that counts one attempt as in flight. An attempt without a response counts as failed.
#[derive(Debug)]
pub struct InFlightGuard {
    load: Arc<LocalityLoad>,
    started: Instant,
    succeeded: bool,
}

impl InFlightGuard {
    /// Starts an attempt.
    pub fn begin(load: &Arc<LocalityLoad>, now: Instant) -> Self {
        load.issued.fetch_add(1, Relaxed);
        load.in_progress.fetch_add(1, Relaxed);
        Self {
            load: load.clone(),
            started: now,
            succeeded: false,
        }
    }

    /// Records the response head, and whether it indicates success.
    pub fn on_response(&mut self, now: Instant, is_success: bool) {
        let elapsed = now.saturating_duration_since(self.started).as_nanos();
        let elapsed = u64::try_from(elapsed).unwrap_or(u64::MAX);
        self.load.responses.fetch_add(1, Relaxed);
        self.load.nanos.fetch_add(elapsed, Relaxed);
        self.succeeded = is_success;
    }

    /// Records a failure that came after the response head.
    pub(crate) fn mark_failed(&mut self) {
        self.succeeded = false;
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.load.in_progress.fetch_sub(1, Relaxed);
        if self.succeeded {
            self.load.succeeded.fetch_add(1, Relaxed);
        } else {
            self.load.failed.fetch_add(1, Relaxed);
        }
    }
}

/// Returns whether a gRPC status is a server error. As in Envoy, these are the ones that map to
/// 5xx.
pub fn is_grpc_server_error(grpc_status: u32) -> bool {
    // UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS. Undefined
    // codes count as UNKNOWN.
    matches!(grpc_status, 2 | 4 | 12..=15 | 17..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_resets_counters_but_not_gauges() {
        let loads = LoadStats::default();
        let name: Arc<str> = "demo/web:80".into();
        let cluster = loads.cluster(&name);
        let load = cluster.locality(&Locality::default());
        let now = Instant::now();
        let mut good = InFlightGuard::begin(&load, now);
        good.on_response(now + Duration::from_millis(3), true);
        let mut late = InFlightGuard::begin(&load, now);
        late.on_response(now + Duration::from_millis(4), true);
        late.mark_failed();
        let (unanswered, waiting) = (
            InFlightGuard::begin(&load, now),
            InFlightGuard::begin(&load, now),
        );
        drop((good, late, unanswered));
        let opened = load.track_connection();
        load.connect_failed();
        cluster.record_drop();
        let counts = LocalityCounts {
            issued: 4,
            succeeded: 1,
            failed: 2,
            in_progress: 1,
            responses: 2,
            response_time: Duration::from_millis(7),
            opened: 1,
            connect_failures: 1,
            open: 1,
        };
        let expected = |dropped, counts| ClusterCounts {
            name: name.clone(),
            dropped,
            localities: vec![(Locality::default(), counts)],
        };
        assert_eq!(loads.take(), [expected(1, counts)]);
        let rest = LocalityCounts {
            in_progress: 1,
            open: 1,
            ..LocalityCounts::default()
        };
        assert_eq!(loads.take(), [expected(0, rest)]);
        drop((waiting, opened));
        let last = LocalityCounts {
            failed: 1,
            ..LocalityCounts::default()
        };
        assert_eq!(loads.take(), [expected(0, last)]);
        assert_eq!(loads.take(), []);
    }

    #[test]
    fn unused_cluster_is_evicted_after_its_last_report() {
        let loads = LoadStats::default();
        let load = loads
            .cluster(&"demo/web:80".into())
            .locality(&Locality::default());
        loads.take();
        let attempt = InFlightGuard::begin(&load, Instant::now());
        drop((attempt, load));
        assert_eq!(loads.take().len(), 1);
        assert_eq!(loads.clusters().len(), 0);
    }

    #[test]
    fn number_of_clusters_is_limited() {
        let loads = LoadStats::default();
        let clusters: Vec<_> = (0..MAX_CLUSTERS + 1)
            .map(|number| loads.cluster(&number.to_string().into()))
            .collect();
        clusters.iter().for_each(|cluster| cluster.record_drop());
        assert_eq!(loads.take().len(), MAX_CLUSTERS);
    }

    #[test]
    fn grpc_client_errors_are_not_failures() {
        let failures: Vec<u32> = (0..20)
            .filter(|status| is_grpc_server_error(*status))
            .collect();
        assert_eq!(failures, [2, 4, 12, 13, 14, 15, 17, 18, 19]);
    }
}
