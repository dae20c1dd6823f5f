//! Translates Envoy's statistics into Maille's metric families and labels.
//!
//! Stat names contain the names that the control plane gives to filters and clusters.
//! `docs/reference/metrics.md` lists the mapping. A label that Envoy does not distinguish is
//! `other`, as in a full family. Stats that are not in the table are omitted.

mod stat_name;
#[cfg(test)]
mod tests;

use super::labels::{LatencyLabels, StatusLabels};
use super::latency::LatencyHistogram;
use super::{
    AuthorizationLabels, ConnectionLabels, Direction, ErrorLabels, HandshakeLabels, Metrics,
};
use prometheus_client::metrics::counter::Counter;
use stat_name::StatScope;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The value of a label that Envoy does not distinguish.
const OTHER: &str = "other";
const CLIENT: &str = "client";
const SERVER: &str = "server";

/// The metric that an Envoy stat maps to.
#[derive(Debug, Clone, Copy)]
enum StatKind {
    /// Responses of this status class.
    Requests(&'static str),
    /// Request duration, a histogram.
    Latency,
    /// A mirror's responses of this status class. Envoy counts its own requests as `internal`.
    MirrorRequests(&'static str),
    /// The duration of those requests, a histogram.
    MirrorLatency,
    /// Allowed requests. No others reach the router.
    Allowed,
    Denied,
    /// Connections denied at an unknown port.
    DeniedUnknownPort,
    /// Requests that a policy in audit mode would deny.
    Audited,
    /// Connections that a policy in audit mode would deny, at an unknown port.
    AuditedUnknownPort,
    /// Requests that a rate limit rejected.
    RateLimited,
    /// Requests that a rate limit in audit mode would reject.
    RateLimitAudited,
    /// Failures that Envoy generated, with their reason.
    Errors(&'static str),
    Connections,
    ConnectionsOpen,
    Read,
    Written,
    Retries(&'static str),
    /// Injected faults of this type.
    Faults(&'static str),
    Ejections,
    /// Completed handshakes, including resumed ones.
    Handshakes(&'static str),
    Resumed(&'static str),
    Failed(&'static str),
    /// Clients of opaque ports whose identity the handshake rejected.
    SanRejected,
}

use StatKind::{
    Allowed, Audited, AuditedUnknownPort, Connections, ConnectionsOpen, Denied, DeniedUnknownPort,
    Ejections, Errors, Failed, Faults, Handshakes, Latency, MirrorLatency, MirrorRequests,
    RateLimitAudited, RateLimited, Read, Requests, Resumed, Retries, SanRejected, Written,
};

/// The prefix, suffix and kind of each translated stat. The scope lies between prefix and suffix.
#[rustfmt::skip]
const STATS: [(&str, &str, StatKind); 43] = [
    ("http.", ".downstream_rq_1xx", Requests("1xx")),
    ("http.", ".downstream_rq_2xx", Requests("2xx")),
    ("http.", ".downstream_rq_3xx", Requests("3xx")),
    ("http.", ".downstream_rq_4xx", Requests("4xx")),
    ("http.", ".downstream_rq_5xx", Requests("5xx")),
    ("http.", ".downstream_rq_time", Latency),
    ("http.", ".rq_total", Allowed),
    ("http.", ".rbac.denied", Denied),
    ("http.", ".rbac.shadow_denied", Audited),
    ("http.", ".no_route", Errors("no_route")),
    ("http.", ".no_cluster", Errors("no_backend")),
    ("http.", ".fault.delays_injected", Faults("delay")),
    ("http.", ".fault.aborts_injected", Faults("abort")),
    ("limit/", "/enforce.http_local_rate_limit.enforced", RateLimited),
    ("limit/", "/audit.http_local_rate_limit.rate_limited", RateLimitAudited),
    ("tcp.", ".downstream_cx_total", Connections),
    ("tcp.", ".downstream_cx_rx_bytes_total", Read),
    ("tcp.", ".downstream_cx_tx_bytes_total", Written),
    ("authz", ".rbac.denied", DeniedUnknownPort),
    ("authz", ".rbac.shadow_denied", AuditedUnknownPort),
    ("cluster.", ".internal.upstream_rq_2xx", MirrorRequests("2xx")),
    ("cluster.", ".internal.upstream_rq_3xx", MirrorRequests("3xx")),
    ("cluster.", ".internal.upstream_rq_4xx", MirrorRequests("4xx")),
    ("cluster.", ".internal.upstream_rq_5xx", MirrorRequests("5xx")),
    ("cluster.", ".internal.upstream_rq_time", MirrorLatency),
    ("cluster.", ".upstream_cx_active", ConnectionsOpen),
    ("cluster.", ".upstream_cx_none_healthy", Errors("no_endpoint")),
    ("cluster.", ".upstream_rq_timeout", Errors("timeout")),
    ("cluster.", ".upstream_rq_pending_overflow", Errors("overloaded")),
    ("cluster.", ".upstream_rq_retry", Retries("sent")),
    ("cluster.", ".upstream_rq_retry_success", Retries("succeeded")),
    ("cluster.", ".upstream_rq_retry_overflow", Retries("refused_by_budget")),
    ("cluster.", ".outlier_detection.ejections_enforced_total", Ejections),
    ("cluster.", ".ssl.handshake", Handshakes(CLIENT)),
    ("cluster.", ".ssl.session_reused", Resumed(CLIENT)),
    ("cluster.", ".ssl.connection_error", Failed(CLIENT)),
    ("cluster.", ".ssl.fail_verify_error", Failed(CLIENT)),
    ("cluster.", ".ssl.fail_verify_san", Failed(CLIENT)),
    ("listener.", ".ssl.handshake", Handshakes(SERVER)),
    ("listener.", ".ssl.connection_error", Failed(SERVER)),
    ("listener.", ".ssl.fail_verify_error", Failed(SERVER)),
    ("listener.", ".ssl.fail_verify_no_cert", Failed(SERVER)),
    ("listener.", ".ssl.fail_verify_san", SanRejected),
];

/// Returns the Envoy admin path that selects only the translated stats that have been used.
pub fn envoy_stats_path() -> String {
    let suffixes = STATS.map(|(_, suffix, _)| suffix).join("%7C");
    format!("/stats?usedonly&histogram_buckets=detailed&filter=({suffixes})$")
}

/// Translates the response to [`envoy_stats_path`], with the buckets and labels of `own`.
pub fn parse_envoy_stats(text: &str, own: &Metrics) -> Metrics {
    let mut translator = StatsTranslator {
        metrics: own.with_same_settings(),
        handshakes: BTreeMap::new(),
    };
    let mut histogram: Option<Arc<LatencyHistogram>> = None;
    for line in text.lines() {
        if let Some(bins) = line.strip_prefix("  totals=") {
            if let Some(histogram) = histogram.take() {
                observe_bins(&histogram, bins);
            }
        } else if let Some((name, value)) = line.rsplit_once(": ") {
            if let (Some((kind, scope_name)), Ok(value)) = (classify(name), value.parse()) {
                translator.record(kind, scope_name, value);
            }
        } else if let Some((kind, scope_name)) = line.strip_suffix(':').and_then(classify) {
            histogram = translator.histogram(kind, scope_name);
        }
    }
    translator.finish()
}

fn classify(name: &str) -> Option<(StatKind, &str)> {
    STATS.iter().find_map(|(prefix, suffix, kind)| {
        let scope_name = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
        Some((*kind, scope_name))
    })
}

/// The metrics translated so far.
struct StatsTranslator {
    metrics: Metrics,
    /// The numbers of completed and of resumed handshakes, by role.
    handshakes: BTreeMap<&'static str, [u64; 2]>,
}

impl StatsTranslator {
    fn record(&mut self, kind: StatKind, scope_name: &str, value: u64) {
        match kind {
            Handshakes(role) => self.handshakes.entry(role).or_default()[0] += value,
            Resumed(role) => self.handshakes.entry(role).or_default()[1] += value,
            Failed(role) => self.add_handshakes(role, "failed", value),
            SanRejected => {
                self.add_handshakes(SERVER, "failed", value);
                self.authorizations("deny", 0).inc_by(value);
            }
            DeniedUnknownPort => {
                self.authorizations("deny", 0).inc_by(value);
            }
            AuditedUnknownPort => {
                self.authorizations("audit", 0).inc_by(value);
            }
            RateLimited => self.add_rate_limited(scope_name, value),
            RateLimitAudited => {
                self.metrics.rate_limited(OTHER, "audit").inc_by(value);
            }
            // A connection that carries requests is pooled, and belongs to no particular client.
            ConnectionsOpen if !stat_name::is_opaque(scope_name) => {}
            _ => {
                if let Some(scope) = StatScope::parse(scope_name) {
                    self.record_scoped(kind, &scope, value);
                }
            }
        }
    }

    fn record_scoped(&self, kind: StatKind, scope: &StatScope, value: u64) {
        if let (ConnectionsOpen, Some(labels)) = (kind, connection_labels(scope)) {
            let open = self.metrics.families.open.get(&labels, None);
            open.inc_by(value.cast_signed());
        } else if let Some(counter) = self.counter(kind, scope) {
            counter.inc_by(value);
        }
        if let (Denied, StatScope::Inbound { .. }) = (kind, scope) {
            self.errors(scope, "denied").inc_by(value);
        }
        if matches!(kind, Faults("abort")) {
            self.errors(scope, "fault").inc_by(value);
        }
    }

    /// Returns the counter for a stat, or `None` if other stats already cover it.
    fn counter(&self, kind: StatKind, scope: &StatScope) -> Option<Arc<Counter>> {
        let families = &self.metrics.families;
        Some(match (kind, scope) {
            (Allowed, StatScope::Inbound { port, .. }) => self.authorizations("allow", *port),
            (Denied, StatScope::Inbound { port, .. }) => self.authorizations("deny", *port),
            (Audited, StatScope::Inbound { port, .. }) => self.authorizations("audit", *port),
            (Connections, StatScope::Blackhole) => self.errors(scope, "no_destination"),
            (Connections, StatScope::PlaintextDenied) => self.authorizations("deny", 0),
            (Connections, _) => families.connections.get(&connection_labels(scope)?, None),
            (Read, _) => families.read.get(&connection_labels(scope)?, None),
            (Written, _) => families.written.get(&connection_labels(scope)?, None),
            (_, StatScope::Passthrough | StatScope::Blackhole | StatScope::PlaintextDenied) => {
                return None;
            }
            (Requests(status), _) => families.requests.get(&status_labels(scope, status), None),
            (MirrorRequests(status), StatScope::Service(backend)) => {
                self.metrics.mirror_requests(OTHER, backend, status, None)
            }
            (Errors(reason), _) => self.errors(scope, reason),
            (Retries(outcome), _) => self.metrics.retries(scope.service(), outcome),
            (Faults(fault), _) => self.metrics.faults(scope.service(), OTHER, fault),
            (Ejections, _) => self.metrics.ejections(scope.service()),
            _ => return None,
        })
    }

    /// Returns the histogram for a stat, if it has one.
    fn histogram(&self, kind: StatKind, scope_name: &str) -> Option<Arc<LatencyHistogram>> {
        match (kind, StatScope::parse(scope_name)?) {
            (Latency, scope) => {
                let (route, backend) = route_labels(&scope);
                let labels = LatencyLabels {
                    direction: scope.direction(),
                    service: scope.service().to_owned(),
                    route,
                    backend,
                };
                Some(
                    self.metrics
                        .histogram(&self.metrics.families.latency, &labels),
                )
            }
            (MirrorLatency, StatScope::Service(backend)) => {
                Some(self.metrics.mirror_latency(OTHER, &backend))
            }
            _ => None,
        }
    }

    fn finish(self) -> Metrics {
        for (role, [completed, resumed]) in &self.handshakes {
            self.add_handshakes(role, "full", completed.saturating_sub(*resumed));
            self.add_handshakes(role, "resumed", *resumed);
        }
        self.metrics
    }

    fn add_handshakes(&self, role: &'static str, outcome: &'static str, value: u64) {
        let labels = HandshakeLabels { role, outcome };
        let handshakes = &self.metrics.families.handshakes;
        handshakes.get(&labels, None).inc_by(value);
    }

    /// Counts the requests that the rate limits of `<namespace>/<workload>:<port>` rejected.
    fn add_rate_limited(&self, workload_port: &str, value: u64) {
        self.metrics.rate_limited(OTHER, "enforce").inc_by(value);
        let scope = StatScope::parse(&format!("app/{workload_port}"));
        if let Some(scope @ StatScope::Inbound { port, .. }) = &scope {
            self.errors(scope, "rate_limited").inc_by(value);
            // These requests passed authorization, but the router did not count them.
            self.authorizations("allow", *port).inc_by(value);
        }
    }

    /// Returns the counter of a decision. Port 0 means that Envoy does not report the port.
    fn authorizations(&self, decision: &'static str, port: u16) -> Arc<Counter> {
        self.metrics.authorization(&AuthorizationLabels {
            decision,
            port,
            policy: OTHER.to_owned(),
            peer: OTHER.to_owned(),
        })
    }

    fn errors(&self, scope: &StatScope, reason: &'static str) -> Arc<Counter> {
        let labels = ErrorLabels {
            direction: scope.direction(),
            service: scope.service().to_owned(),
            reason,
        };
        self.metrics.families.errors.get(&labels, None)
    }
}

/// Records `bins`, which is `<lower bound>,<width>:<count>, …` in milliseconds. Envoy truncates
/// fractions of a millisecond.
fn observe_bins(histogram: &LatencyHistogram, bins: &str) {
    for (lower, width, count) in bins.split(", ").filter_map(parse_bin) {
        let middle = lower + width.max(1.0) / 2.0;
        let middle = Duration::try_from_secs_f64(middle / 1e3).unwrap_or(Duration::MAX);
        histogram.observe(middle, count);
    }
}

fn parse_bin(text: &str) -> Option<(f64, f64, u64)> {
    let (bounds, count) = text.split_once(':')?;
    let (lower, width) = bounds.split_once(',')?;
    let (lower, width) = (lower.parse().ok()?, width.parse().ok()?);
    Some((lower, width, count.parse().ok()?))
}

/// Returns the `route` and `backend` labels: empty for inbound, and `other` for outbound, where
/// Envoy does not distinguish them.
fn route_labels(scope: &StatScope) -> (String, String) {
    let text = match scope.direction() {
        Direction::Inbound => "",
        Direction::Outbound => OTHER,
    };
    (text.to_owned(), text.to_owned())
}

fn status_labels(scope: &StatScope, status: &'static str) -> StatusLabels {
    let (route, backend) = route_labels(scope);
    let peer = match scope.direction() {
        Direction::Inbound => OTHER,
        Direction::Outbound => "",
    };
    StatusLabels {
        direction: scope.direction(),
        service: scope.service().to_owned(),
        route,
        backend,
        peer: peer.to_owned(),
        status,
    }
}

/// Returns the labels of opaque connections, if this scope has any.
fn connection_labels(scope: &StatScope) -> Option<ConnectionLabels> {
    let (tls, peer) = match scope {
        StatScope::Inbound { .. } | StatScope::Service(_) => (OTHER, OTHER),
        StatScope::Passthrough => ("none", ""),
        StatScope::Blackhole | StatScope::PlaintextDenied => return None,
    };
    Some(ConnectionLabels {
        direction: scope.direction(),
        service: scope.service().to_owned(),
        protocol: "tcp",
        tls,
        peer: peer.to_owned(),
    })
}
