//! What an Envoy has counted, in our families and labels.
//!
//! Its statistics carry the names that the control plane gives to filters and clusters; `docs/guides/envoy.md` says what becomes of which. A label that
//! Envoy does not tell apart is `other`, as where a family is full. What is not in the table is left out.

mod stat_name;
#[cfg(test)]
mod tests;

use super::labels::{LatencyLabels, StatusLabels};
use super::{
    AuthorizationLabels, ConnectionLabels, Direction, ErrorLabels, HandshakeLabels, Metrics,
};
use prometheus_client::metrics::counter::Counter;
use stat_name::About;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What stands for everything that is not told apart.
const OTHER: &str = "other";
const CLIENT: &str = "client";
const SERVER: &str = "server";

/// What a statistic is here.
#[derive(Debug, Clone, Copy)]
enum Meaning {
    /// Requests that were answered with a status of this class.
    Requests(&'static str),
    /// How long requests took: the only histogram.
    Latency,
    /// Requests that the rules let through: no others come to the router.
    Allowed,
    Denied,
    /// What was refused, and nobody knows at which port.
    DeniedSomewhere,
    /// Requests that a rehearsal would refuse.
    Audited,
    /// Connections that it would refuse, at an unknown port.
    AuditedSomewhere,
    /// What Envoy itself has ended, and why.
    Errors(&'static str),
    Connections,
    ConnectionsOpen,
    Read,
    Written,
    Retries(&'static str),
    Ejections,
    /// Handshakes that were completed, the resumed ones included.
    Handshakes(&'static str),
    Resumed(&'static str),
    Failed(&'static str),
    /// Callers of opaque ports, whom the handshake asks for their names.
    KeptOut,
}

use Meaning::{
    Allowed, Audited, AuditedSomewhere, Connections, ConnectionsOpen, Denied, DeniedSomewhere,
    Ejections, Errors, Failed, Handshakes, KeptOut, Latency, Read, Requests, Resumed, Retries,
    Written,
};

/// How a statistic's name begins, how it ends, and what it is here. Between the two stands what it is about.
#[rustfmt::skip]
const TABLE: [(&str, &str, Meaning); 34] = [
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
    ("tcp.", ".downstream_cx_total", Connections),
    ("tcp.", ".downstream_cx_rx_bytes_total", Read),
    ("tcp.", ".downstream_cx_tx_bytes_total", Written),
    ("authz", ".rbac.denied", DeniedSomewhere),
    ("authz", ".rbac.shadow_denied", AuditedSomewhere),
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
    ("listener.", ".ssl.fail_verify_san", KeptOut),
];

/// The question to an Envoy's administration: only for what is translated, and of that for what was ever counted.
pub fn envoy_query() -> String {
    let ends = TABLE.map(|(_, end, _)| end).join("%7C");
    format!("/stats?usedonly&histogram_buckets=detailed&filter=({ends})$")
}

/// What the answer to [`envoy_query`] says.
pub fn counted_by_envoy(text: &str) -> Metrics {
    let mut translation = Translation::default();
    let mut histogram = None;
    for line in text.lines() {
        if let Some(bins) = line.strip_prefix("  totals=") {
            if let Some(about) = histogram.take() {
                translation.latency(&about, bins);
            }
        } else if let Some((name, value)) = line.rsplit_once(": ") {
            if let (Some((meaning, of)), Ok(value)) = (meaning(name), value.parse()) {
                translation.take(meaning, of, value);
            }
        } else if let Some((Latency, of)) = line.strip_suffix(':').and_then(meaning) {
            histogram = About::parse(of);
        }
    }
    translation.end()
}

fn meaning(name: &str) -> Option<(Meaning, &str)> {
    TABLE.iter().find_map(|(begin, end, meaning)| {
        let of = name.strip_prefix(begin)?.strip_suffix(end)?;
        Some((*meaning, of))
    })
}

/// What has been taken over so far.
#[derive(Default)]
struct Translation {
    metrics: Metrics,
    /// By role: how many handshakes were completed, and how many of these were resumed.
    handshakes: BTreeMap<&'static str, [u64; 2]>,
}

impl Translation {
    fn take(&mut self, meaning: Meaning, of: &str, value: u64) {
        match meaning {
            Handshakes(role) => self.handshakes.entry(role).or_default()[0] += value,
            Resumed(role) => self.handshakes.entry(role).or_default()[1] += value,
            Failed(role) => self.shaken(role, "failed", value),
            KeptOut => {
                self.shaken(SERVER, "failed", value);
                self.judged("deny", 0).inc_by(value);
            }
            DeniedSomewhere => {
                self.judged("deny", 0).inc_by(value);
            }
            AuditedSomewhere => {
                self.judged("audit", 0).inc_by(value);
            }
            // Where a connection carries requests, it is nobody's in particular.
            ConnectionsOpen if !stat_name::is_opaque(of) => {}
            _ => {
                if let Some(about) = About::parse(of) {
                    self.take_of(meaning, &about, value);
                }
            }
        }
    }

    fn take_of(&self, meaning: Meaning, about: &About, value: u64) {
        if let (ConnectionsOpen, Some(labels)) = (meaning, opaque(about)) {
            let open = self.metrics.families.open.get(&labels, None);
            open.inc_by(value.cast_signed());
        } else if let Some(counter) = self.counter(meaning, about) {
            counter.inc_by(value);
        }
        if let (Denied, About::Own { .. }) = (meaning, about) {
            self.ended(about, "denied").inc_by(value);
        }
    }

    /// Where a statistic is counted here; `None`: it says nothing that the others do not say.
    fn counter(&self, meaning: Meaning, about: &About) -> Option<Arc<Counter>> {
        let families = &self.metrics.families;
        Some(match (meaning, about) {
            (Allowed, About::Own { port, .. }) => self.judged("allow", *port),
            (Denied, About::Own { port, .. }) => self.judged("deny", *port),
            (Audited, About::Own { port, .. }) => self.judged("audit", *port),
            (Connections, About::Nowhere) => self.ended(about, "no_destination"),
            (Connections, About::Nameless) => self.judged("deny", 0),
            (Connections, _) => families.connections.get(&opaque(about)?, None),
            (Read, _) => families.read.get(&opaque(about)?, None),
            (Written, _) => families.written.get(&opaque(about)?, None),
            (_, About::Outside | About::Nowhere | About::Nameless) => return None,
            (Requests(status), _) => families.requests.get(&answered(about, status), None),
            (Errors(reason), _) => self.ended(about, reason),
            (Retries(outcome), _) => self.metrics.retries(about.service(), outcome),
            (Ejections, _) => self.metrics.ejections(about.service()),
            _ => return None,
        })
    }

    /// `bins`: `<lower bound>,<width>:<count>, …` in milliseconds. Envoy drops what is less than one.
    fn latency(&self, about: &About, bins: &str) {
        let (route, backend) = untold(about);
        let labels = LatencyLabels {
            direction: about.direction(),
            service: about.service().to_owned(),
            route,
            backend,
        };
        let latency = self.metrics.families.latency.get(&labels, None);
        for (lower, width, count) in bins.split(", ").filter_map(bin) {
            let middle = lower + width.max(1.0) / 2.0;
            let middle = Duration::try_from_secs_f64(middle / 1e3).unwrap_or(Duration::MAX);
            latency.took(middle, count);
        }
    }

    fn end(self) -> Metrics {
        for (role, [completed, resumed]) in &self.handshakes {
            self.shaken(role, "full", completed.saturating_sub(*resumed));
            self.shaken(role, "resumed", *resumed);
        }
        self.metrics
    }

    fn shaken(&self, role: &'static str, outcome: &'static str, value: u64) {
        let labels = HandshakeLabels { role, outcome };
        let handshakes = &self.metrics.families.handshakes;
        handshakes.get(&labels, None).inc_by(value);
    }

    /// Port 0: Envoy does not say which.
    fn judged(&self, decision: &'static str, port: u16) -> Arc<Counter> {
        self.metrics.authorization(&AuthorizationLabels {
            decision,
            port,
            policy: OTHER.to_owned(),
            peer: OTHER.to_owned(),
        })
    }

    fn ended(&self, about: &About, reason: &'static str) -> Arc<Counter> {
        let labels = ErrorLabels {
            direction: about.direction(),
            service: about.service().to_owned(),
            reason,
        };
        self.metrics.families.errors.get(&labels, None)
    }
}

fn bin(text: &str) -> Option<(f64, f64, u64)> {
    let (bounds, count) = text.split_once(':')?;
    let (lower, width) = bounds.split_once(',')?;
    Some((
        lower.parse().ok()?,
        width.parse().ok()?,
        count.parse().ok()?,
    ))
}

/// The labels `route` and `backend`: what comes in has none, and of what goes out Envoy does not tell them apart.
fn untold(about: &About) -> (String, String) {
    let text = match about.direction() {
        Direction::Inbound => "",
        Direction::Outbound => OTHER,
    };
    (text.to_owned(), text.to_owned())
}

fn answered(about: &About, status: &'static str) -> StatusLabels {
    let (route, backend) = untold(about);
    let peer = match about.direction() {
        Direction::Inbound => OTHER,
        Direction::Outbound => "",
    };
    StatusLabels {
        direction: about.direction(),
        service: about.service().to_owned(),
        route,
        backend,
        peer: peer.to_owned(),
        status,
    }
}

/// The labels of opaque connections, where there are any of that kind.
fn opaque(about: &About) -> Option<ConnectionLabels> {
    let (tls, peer) = match about {
        About::Own { .. } | About::Service(_) => (OTHER, OTHER),
        About::Outside => ("none", ""),
        About::Nowhere | About::Nameless => return None,
    };
    Some(ConnectionLabels {
        direction: about.direction(),
        service: about.service().to_owned(),
        protocol: "tcp",
        tls,
        peer: peer.to_owned(),
    })
}
