//! Prometheus metrics. Counters are looked up once per route, connection or cluster, and then only
//! incremented.

mod activity;
mod bounded;
mod envoy;
mod labels;
mod latency;
mod loads;
mod requests;
mod mirrors;
mod settings;

pub(crate) use activity::ServiceActivity;
pub use envoy::{envoy_stats_path, parse_envoy_stats};
pub use labels::{AuthorizationLabels, ConnectionLabels, Direction, RequestLabels};
pub(crate) use labels::{ClusterLabels, DetectLabels, ErrorLabels, HandshakeLabels, RetryLabels};
pub use loads::{
    ClusterCounts, ClusterLoad, ConnectionGuard, InFlightGuard, LoadStats, LocalityCounts,
    LocalityLoad, is_grpc_server_error,
};
pub use mirrors::MirrorResponse;
pub use requests::RequestMetrics;

use activity::ActivityMetrics;
use bounded::BoundedFamily;
use labels::{
    ErrorStatusLabels, FaultLabels, GrpcLabels, LatencyLabels, OverflowLabels, PolicyLabels,
    RateLimitLabels, ResponseLabels, ServiceLabels, SpanLabels, StatusLabels,
};
use latency::LatencyHistogram;
use mirrors::MirrorMetrics;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeMetric;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use settings::SharedSettings;
use std::sync::Arc;

/// The prefix of all metric names.
const PREFIX: &str = "maille";
/// Cardinality limit of one family. A busy sidecar has a few hundred series. Beyond the limit,
/// labels are folded into `other`, so that no peer, path or host can grow the proxy's memory.
const MAX_SERIES: usize = 1_000;
/// A histogram is some twenty series.
const MAX_HISTOGRAMS: usize = 250;

/// All of the data path's metrics. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Metrics {
    families: Arc<Families>,
    loads: LoadStats,
    /// The `workload` label on a multi-workload host.
    workload: Option<Arc<str>>,
}

#[derive(Debug)]
struct Families {
    settings: SharedSettings,
    /// The traffic metrics.
    traffic: Mutex<Registry>,
    /// The metrics that other components register.
    others: Mutex<Registry>,
    requests: BoundedFamily<StatusLabels, Counter>,
    error_statuses: BoundedFamily<ErrorStatusLabels, Counter>,
    responses: BoundedFamily<ResponseLabels, Counter>,
    grpc: BoundedFamily<GrpcLabels, Counter>,
    activity: ActivityMetrics,
    latency: BoundedFamily<LatencyLabels, LatencyHistogram>,
    errors: BoundedFamily<ErrorLabels, Counter>,
    connections: BoundedFamily<ConnectionLabels, Counter>,
    open: BoundedFamily<ConnectionLabels, Gauge>,
    read: BoundedFamily<ConnectionLabels, Counter>,
    written: BoundedFamily<ConnectionLabels, Counter>,
    retries: BoundedFamily<RetryLabels, Counter>,
    mirrors: MirrorMetrics,
    spans: BoundedFamily<SpanLabels, Counter>,
    uncompressed: BoundedFamily<ServiceLabels, Counter>,
    faults: BoundedFamily<FaultLabels, Counter>,
    rate_limited: BoundedFamily<RateLimitLabels, Counter>,
    rate_limit_evictions: BoundedFamily<PolicyLabels, Counter>,
    ejections: BoundedFamily<ClusterLabels, Counter>,
    authorizations: BoundedFamily<AuthorizationLabels, Counter>,
    handshakes: BoundedFamily<HandshakeLabels, Counter>,
    detected: BoundedFamily<DetectLabels, Counter>,
}

/// One connection's counters.
#[derive(Debug, Clone)]
pub struct ConnectionMetrics {
    open: Arc<Gauge>,
    /// Bytes read from the client side.
    pub read: ByteCount,
    /// Bytes written to the client side.
    pub written: ByteCount,
}

/// A connection's byte counter, shared by all connections with the same labels.
#[derive(Debug, Clone)]
pub struct ByteCount {
    total: Arc<Counter>,
    /// The counters of the connection's flow and of its record.
    others: Vec<Counter>,
}

impl ByteCount {
    fn new(total: Arc<Counter>) -> Self {
        Self {
            total,
            others: Vec::new(),
        }
    }

    /// Also adds the bytes to `counter`.
    pub fn add_counter(&mut self, counter: &Counter) {
        self.others.push(counter.clone());
    }

    /// Adds `count` bytes.
    pub fn inc_by(&self, count: u64) {
        self.total.inc_by(count);
        for counter in &self.others {
            counter.inc_by(count);
        }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.metrics.open.dec();
    }
}

/// A guard that counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct OpenConnection {
    /// The connection's counters.
    pub metrics: ConnectionMetrics,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates empty families in a new registry.
    pub fn new() -> Self {
        Self::with_settings(SharedSettings::default())
    }

    fn with_settings(settings: SharedSettings) -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        let folded = Family::<OverflowLabels, Counter>::default();
        let help = "Times that label values were replaced by `other` because a metric reached its series limit";
        registry.register("series_folded", help, folded.clone());
        let mut builder = FamilyBuilder {
            registry: &mut registry,
            folded: &folded,
            settings: &settings,
        };
        let families = Families {
            requests: builder.family("requests", "Completed HTTP requests, by status class"),
            error_statuses: builder.family(
                "error_responses",
                "Completed HTTP requests with a 4xx or 5xx status, by status",
            ),
            responses: builder.family(
                "responses",
                "Completed HTTP requests, by HTTP and gRPC status",
            ),
            activity: ActivityMetrics::new(&mut builder),
            grpc: builder.family("grpc_responses", "Completed gRPC requests, by gRPC status"),
            latency: builder.family_with_limit(
                MAX_HISTOGRAMS,
                "request_duration_seconds",
                "Request duration in seconds, from the request headers to the end of the response",
            ),
            errors: builder.family(
                "errors",
                "Requests and connections that the proxy itself failed or rejected, by reason",
            ),
            connections: builder.family("connections", "Connections and opaque streams accepted"),
            open: builder.family(
                "connections_open",
                "Connections and opaque streams that are currently open",
            ),
            read: builder.family(
                "read_bytes",
                "Bytes read from the client side of opaque streams",
            ),
            written: builder.family(
                "written_bytes",
                "Bytes written to the client side of opaque streams",
            ),
            retries: builder.family("retries", "Request retries, by outcome"),
            mirrors: MirrorMetrics::new(&mut builder),
            spans: builder.family("trace_spans", "Spans of sampled requests, by outcome"),
            uncompressed: builder.family(
                "compressions_skipped",
                "Responses left uncompressed because all encoders were in use",
            ),
            faults: builder.family("faults_injected", "Faults that a FaultPolicy injected"),
            rate_limited: builder.family("rate_limited", "Requests over a rate limit"),
            rate_limit_evictions: builder.family(
                "rate_limit_evictions",
                "Keys evicted from the table of a rate limit",
            ),
            ejections: builder.family("ejections", "Endpoints ejected by outlier detection"),
            authorizations: builder.family(
                "authorizations",
                "Authorization decisions for connections and requests",
            ),
            handshakes: builder.family("tls_handshakes", "TLS handshakes, by this proxy's role"),
            detected: builder.family("detected", "Results of protocol detection"),
            others: Mutex::new(Registry::with_prefix(PREFIX)),
            traffic: Mutex::new(registry),
            settings,
        };
        Self {
            families: Arc::new(families),
            loads: LoadStats::default(),
            workload: None,
        }
    }

    /// Returns the counters for load reporting (LRS).
    pub fn loads(&self) -> &LoadStats {
        &self.loads
    }

    /// Returns a handle for one workload, `<namespace>/<name>`, of a multi-workload host. It shares
    /// the families, but has its own load reports.
    pub fn for_workload(&self, workload: &str) -> Self {
        Self {
            families: self.families.clone(),
            loads: LoadStats::default(),
            workload: Some(workload.into()),
        }
    }

    fn workload(&self) -> Option<&Arc<str>> {
        self.workload.as_ref()
    }

    /// Registers another component's metrics.
    pub fn register(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.families.others.lock());
    }

    /// Makes each scrape read this workload's open requests from `read`.
    pub fn observe_activity(&self, read: impl Fn() -> Vec<ServiceActivity> + Send + 'static) {
        self.families
            .activity
            .add_source(self.workload.clone(), read);
    }

    /// Encodes all metrics in the OpenMetrics text format.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        self.encode_with(self)
    }

    /// Like [`Self::encode`], but takes the traffic metrics from `traffic`. The agent passes those
    /// of the process it supports.
    pub fn encode_with(&self, traffic: &Metrics) -> Result<String, std::fmt::Error> {
        traffic.families.activity.refresh();
        let mut text = String::new();
        encode_registry(&mut text, &traffic.families.traffic.lock())?;
        encode_registry(&mut text, &self.families.others.lock())?;
        encode_eof(&mut text)?;
        Ok(text)
    }

    /// Returns the counters of one route or port.
    pub fn requests(&self, labels: RequestLabels) -> Arc<RequestMetrics> {
        Arc::new(RequestMetrics::new(self.clone(), labels))
    }

    /// Counts a connection as accepted and, until the value is dropped, as open.
    pub fn connection(&self, labels: &ConnectionLabels) -> OpenConnection {
        let families = &self.families;
        let workload = self.workload();
        families.connections.get(labels, workload).inc();
        let metrics = ConnectionMetrics {
            open: families.open.get(labels, workload),
            read: ByteCount::new(families.read.get(labels, workload)),
            written: ByteCount::new(families.written.get(labels, workload)),
        };
        metrics.open.inc();
        OpenConnection { metrics }
    }

    /// Counts a request or connection that the proxy itself failed or rejected.
    pub fn error(&self, direction: Direction, service: &str, reason: &'static str) {
        let labels = ErrorLabels {
            direction,
            service: service.to_owned(),
            reason,
        };
        self.families.errors.get(&labels, self.workload()).inc();
    }

    /// Returns the counter of retries with this outcome.
    pub fn retries(&self, service: &str, outcome: &'static str) -> Arc<Counter> {
        let labels = RetryLabels {
            service: service.to_owned(),
            outcome,
        };
        self.families.retries.get(&labels, self.workload())
    }

    /// Counts a response that was not compressed because all encoders were in use.
    pub fn compression_skipped(&self, service: &str) {
        let labels = ServiceLabels {
            direction: Direction::Outbound,
            service: service.to_owned(),
        };
        self.families
            .uncompressed
            .get(&labels, self.workload())
            .inc();
    }

    /// Counts spans with this outcome.
    pub fn spans(&self, outcome: &'static str, count: usize) {
        let labels = SpanLabels { outcome };
        let counter = self.families.spans.get(&labels, self.workload());
        counter.inc_by(count as u64);
    }

    /// Returns the counter of one type of fault that `policy` injects into requests to `service`.
    pub fn faults(&self, service: &str, policy: &str, fault: &'static str) -> Arc<Counter> {
        let labels = FaultLabels {
            service: service.to_owned(),
            policy: policy.to_owned(),
            fault,
        };
        self.families.faults.get(&labels, self.workload())
    }

    /// Returns the counter of the requests over a limit of `policy`.
    pub fn rate_limited(&self, policy: &str, mode: &'static str) -> Arc<Counter> {
        let policy = policy.to_owned();
        let labels = RateLimitLabels { policy, mode };
        self.families.rate_limited.get(&labels, self.workload())
    }

    /// Returns the counter of the keys that were evicted from the tables of `policy`.
    pub fn rate_limit_evictions(&self, policy: &str) -> Arc<Counter> {
        let policy = policy.to_owned();
        let family = &self.families.rate_limit_evictions;
        family.get(&PolicyLabels { policy }, self.workload())
    }

    /// Returns the counter of a cluster's outlier ejections.
    pub fn ejections(&self, cluster: &str) -> Arc<Counter> {
        let labels = ClusterLabels {
            cluster: cluster.to_owned(),
        };
        self.families.ejections.get(&labels, self.workload())
    }

    /// Returns the counter of an authorization decision.
    pub fn authorization(&self, labels: &AuthorizationLabels) -> Arc<Counter> {
        self.families.authorizations.get(labels, self.workload())
    }

    /// Counts a TLS handshake. `role` is client or server, and `outcome` is full, resumed or
    /// failed.
    pub fn handshake(&self, role: &'static str, outcome: &'static str) {
        let labels = HandshakeLabels { role, outcome };
        self.families.handshakes.get(&labels, self.workload()).inc();
    }

    /// Counts a result of protocol detection.
    pub fn detected(&self, direction: Direction, protocol: &'static str) {
        let labels = DetectLabels {
            direction,
            protocol,
        };
        self.families.detected.get(&labels, self.workload()).inc();
    }
}

/// Creates and registers metric families.
struct FamilyBuilder<'a> {
    registry: &'a mut Registry,
    folded: &'a Family<OverflowLabels, Counter>,
    settings: &'a SharedSettings,
}

impl FamilyBuilder<'_> {
    fn family<L, M>(&mut self, name: &'static str, help: &str) -> BoundedFamily<L, M>
    where
        L: labels::Folded,
        M: prometheus_client::registry::Metric + TypedMetric + EncodeMetric + Default + Clone,
    {
        self.family_with_limit(MAX_SERIES, name, help)
    }

    fn family_with_limit<L, M>(
        &mut self,
        limit: usize,
        name: &'static str,
        help: &str,
    ) -> BoundedFamily<L, M>
    where
        L: labels::Folded,
        M: prometheus_client::registry::Metric + TypedMetric + EncodeMetric + Default + Clone,
    {
        let family = BoundedFamily::new(limit, self.overflow(name), self.settings.clone());
        self.registry.register(name, help, family.clone());
        family
    }

    fn overflow(&self, family: &'static str) -> Counter {
        self.folded.get_or_create_owned(&OverflowLabels { family })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn series_beyond_the_limit_are_folded_and_counted() {
        let metrics = Metrics::new();
        for number in 0..MAX_SERIES + 500 {
            metrics.error(Direction::Inbound, &format!("s{number}"), "denied");
        }
        let text = metrics.encode().unwrap();
        let series = text
            .lines()
            .filter(|line| line.starts_with("maille_errors_total{"))
            .count();
        assert_eq!(series, MAX_SERIES + 1, "the limit and `other`");
        let other =
            r#"maille_errors_total{direction="inbound",service="other",reason="denied"} 500"#;
        assert!(text.contains(other), "{text}");
        assert!(
            text.contains(r#"maille_series_folded_total{family="errors"} 500"#),
            "{text}"
        );
    }

    #[test]
    fn workloads_share_a_family_with_distinct_labels() {
        let metrics = Metrics::new();
        metrics.error(Direction::Inbound, "", "denied");
        for workload in ["shop/web", "shop/api"] {
            let scoped = metrics.for_workload(workload);
            scoped.error(Direction::Inbound, "", "denied");
        }
        let text = metrics.encode().unwrap();
        let series = |labels: &str| {
            format!(
                "maille_errors_total{{direction=\"inbound\",service=\"\",reason=\"denied\"{labels}}} 1\n"
            )
        };
        for labels in ["", ",workload=\"shop/web\"", ",workload=\"shop/api\""] {
            assert!(text.contains(&series(labels)), "{labels} in {text}");
        }
        assert_eq!(text.matches("# TYPE maille_errors ").count(), 1, "{text}");
    }

    #[test]
    fn request_is_counted_by_status_class_and_duration() {
        let metrics = Metrics::new();
        let requests = metrics.requests(RequestLabels {
            direction: Direction::Outbound,
            service: "demo/web:80".to_owned(),
            route: String::new(),
            backend: "demo/web:80".to_owned(),
            peer: String::new(),
        });
        requests.finished(
            Some(http::StatusCode::NOT_FOUND),
            std::time::Duration::from_millis(3),
        );
        requests.grpc(5);
        let text = metrics.encode().unwrap();
        assert!(text.contains(r#"peer="",status="4xx"} 1"#), "{text}");
        assert!(text.contains(r#"grpc_status="5"} 1"#), "{text}");
        assert!(
            text.contains("maille_request_duration_seconds_count"),
            "{text}"
        );
    }
}
