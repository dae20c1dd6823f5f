//! Parses and validates one load report into per-service-port counts. Pure.

use std::time::Duration;

use xds_api::envoy::config::endpoint::v3::{ClusterStats, UpstreamLocalityStats};
use xds_api::load_metrics::RESPONSE_SECONDS;

use crate::names::{PodPort, ServicePortRef};
use crate::scope::Dialect;
use crate::translate::PodTarget;
use crate::translate::envoy::OPAQUE_SUFFIX;
use controller_model::{Mesh, Name};

/// An Envoy reports all its clusters, two per port, even unused ones.
pub(super) const MAX_CLUSTERS: usize = 32_768;
/// Locality and priority combinations per cluster.
pub(super) const MAX_LOCALITIES: usize = 256;
/// Metrics per locality. The backends of a gRPC client define their own.
pub(super) const MAX_METRICS: usize = 256;
/// A longer report interval means that the client's clock is broken.
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Counts since the previous report.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct LoadCounts {
    pub(super) issued: u64,
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) dropped: u64,
    /// The number of requests whose time to first response was measured. `seconds` is their total.
    pub(super) timed: u64,
    pub(super) seconds: f64,
    pub(super) connections: u64,
    pub(super) connections_failed: u64,
}

impl LoadCounts {
    /// Adds `other`, saturating, so that absurd counts affect only that client's own entry.
    pub(super) fn add(&mut self, other: &Self) {
        let sum = |total: &mut u64, other: u64| *total = total.saturating_add(other);
        sum(&mut self.issued, other.issued);
        sum(&mut self.succeeded, other.succeeded);
        sum(&mut self.failed, other.failed);
        sum(&mut self.dropped, other.dropped);
        sum(&mut self.timed, other.timed);
        self.seconds += other.seconds;
        sum(&mut self.connections, other.connections);
        sum(&mut self.connections_failed, other.connections_failed);
    }
}

/// The requests and connections in flight at the time of a report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) requests: u64,
    pub(super) connections: u64,
}

impl InFlight {
    pub(super) fn add(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.connections = self.connections.saturating_add(other.connections);
    }
}

/// The destination of the reported traffic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LoadTarget {
    /// For a pod that is not behind a headless service, the pod's own name and port.
    pub(super) port: ServicePortRef,
    /// The pod, if it was addressed by IP.
    pub(super) pod: Option<Name>,
}

/// The load reported for one target.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct TargetLoad {
    pub(super) target: LoadTarget,
    pub(super) counts: LoadCounts,
    pub(super) in_flight: InFlight,
}

/// A parsed load report.
#[derive(Debug, Default, PartialEq)]
pub(super) struct LoadReport {
    pub(super) loads: Vec<TargetLoad>,
    /// The period that the report covers, according to the client.
    pub(super) interval: Duration,
}

/// Parses a report, keeping only existing services and pods. Other clusters, such as the local
/// application or external addresses, are ignored.
///
/// # Errors
/// Fails if the report is invalid. The message names the cluster.
pub(super) fn parse(
    mesh: &Mesh,
    dialect: Dialect,
    stats: &[ClusterStats],
) -> Result<LoadReport, String> {
    if stats.len() > MAX_CLUSTERS {
        return Err(format!(
            "the report has {} clusters; the limit is {MAX_CLUSTERS}",
            stats.len()
        ));
    }
    let mut report = LoadReport::default();
    for cluster in stats {
        let invalid =
            |reason: String| format!("cluster {}: {reason}", truncate(&cluster.cluster_name));
        let interval = report_interval(cluster).map_err(invalid)?;
        report.interval = report.interval.max(interval);
        if cluster.upstream_locality_stats.len() > MAX_LOCALITIES {
            return Err(invalid(format!(
                "the report has {} localities; the limit is {MAX_LOCALITIES}",
                cluster.upstream_locality_stats.len()
            )));
        }
        let Some((target, opaque)) = resolve_target(mesh, dialect, &cluster.cluster_name) else {
            continue;
        };
        let mut load = TargetLoad {
            target,
            counts: LoadCounts {
                dropped: cluster.total_dropped_requests,
                ..LoadCounts::default()
            },
            in_flight: InFlight::default(),
        };
        for locality in &cluster.upstream_locality_stats {
            let (counts, in_flight) =
                locality_counts(dialect, opaque, locality).map_err(invalid)?;
            load.counts.add(&counts);
            load.in_flight.add(in_flight);
        }
        if load.counts != LoadCounts::default() || load.in_flight != InFlight::default() {
            report.loads.push(load);
        }
    }
    Ok(report)
}

/// Returns a cluster's target, and whether the cluster carries only opaque connections.
fn resolve_target(mesh: &Mesh, dialect: Dialect, cluster: &str) -> Option<(LoadTarget, bool)> {
    let (name, opaque) = match (dialect, cluster.strip_suffix(OPAQUE_SUFFIX)) {
        (Dialect::Envoy, Some(name)) => (name, true),
        _ => (cluster, false),
    };
    if let Some(port) = PodPort::parse(name) {
        let destination = PodTarget::new(mesh, &port)?;
        let target = LoadTarget {
            port: destination.target(&port),
            pod: Some(destination.pod().clone()),
        };
        return Some((target, opaque));
    }
    let port = ServicePortRef::parse(name)?;
    let service = mesh.services().get(&port.service)?;
    service.object.spec.port(port.port)?;
    Some((LoadTarget { port, pod: None }, opaque))
}

fn report_interval(cluster: &ClusterStats) -> Result<Duration, String> {
    let Some(interval) = cluster.load_report_interval else {
        return Ok(Duration::ZERO);
    };
    let seconds = u64::try_from(interval.seconds);
    let (Ok(seconds), Ok(nanos)) = (seconds, u32::try_from(interval.nanos)) else {
        return Err("load_report_interval is negative".to_owned());
    };
    if nanos >= 1_000_000_000 || seconds > MAX_INTERVAL.as_secs() {
        return Err(format!(
            "load_report_interval is invalid or longer than {MAX_INTERVAL:?}"
        ));
    }
    Ok(Duration::new(seconds, nanos))
}

/// Extracts a locality's counts. Envoy reports an opaque connection as an issued request that
/// neither succeeds nor fails.
fn locality_counts(
    dialect: Dialect,
    opaque: bool,
    locality: &UpstreamLocalityStats,
) -> Result<(LoadCounts, InFlight), String> {
    if opaque {
        let counts = LoadCounts {
            connections: locality.total_issued_requests,
            ..LoadCounts::default()
        };
        let in_flight = InFlight {
            connections: locality.total_requests_in_progress,
            ..InFlight::default()
        };
        return Ok((counts, in_flight));
    }
    let (timed, seconds) = response_times(dialect, locality)?;
    let mut counts = LoadCounts {
        issued: locality.total_issued_requests,
        succeeded: locality.total_successful_requests,
        failed: locality.total_error_requests,
        timed,
        seconds,
        ..LoadCounts::default()
    };
    let mut in_flight = InFlight {
        requests: locality.total_requests_in_progress,
        ..InFlight::default()
    };
    // Other clients count the underlying transport connections, so ignore those.
    if dialect == Dialect::Native {
        counts.connections = locality.total_new_connections;
        counts.connections_failed = locality.total_fail_connections;
        in_flight.connections = locality.total_active_connections;
    }
    Ok((counts, in_flight))
}

/// Returns the count and total of response times. Only the native proxy measures them. A gRPC
/// client's metrics are named by its backends.
fn response_times(
    dialect: Dialect,
    locality: &UpstreamLocalityStats,
) -> Result<(u64, f64), String> {
    if locality.load_metric_stats.len() > MAX_METRICS {
        return Err(format!(
            "a locality has {} metrics; the limit is {MAX_METRICS}",
            locality.load_metric_stats.len()
        ));
    }
    let mut metrics = locality.load_metric_stats.iter();
    let metric = metrics.find(|metric| metric.metric_name == RESPONSE_SECONDS);
    let Some(metric) = metric.filter(|_| dialect == Dialect::Native) else {
        return Ok((0, 0.0));
    };
    let seconds = metric.total_metric_value;
    let max_seconds = MAX_INTERVAL.as_secs_f64() * metric.num_requests_finished_with_metric as f64;
    if !(0.0..=max_seconds).contains(&seconds) {
        return Err(format!(
            "{RESPONSE_SECONDS} is {seconds}, which is not a valid duration"
        ));
    }
    Ok((metric.num_requests_finished_with_metric, seconds))
}

/// Quotes and truncates an untrusted name for logging.
fn truncate(name: &str) -> String {
    const MAX_CHARS: usize = 100;
    match name.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}…", &name[..end]),
        None => format!("{name:?}"),
    }
}
