//! The host's DNS server. It answers `<service>.<namespace>.mesh` from the control plane's config
//! and forwards all other queries. An optional listener answers other hosts, for that zone only.

pub(crate) mod message;
mod instances;
mod serve;
#[cfg(test)]
mod tests;

pub(crate) use serve::start;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use proxy_core::telemetry::metrics::Metrics;

/// The outcome of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum QueryOutcome {
    /// Answered with records, or with NODATA.
    Answered,
    /// The service does not exist (NXDOMAIN).
    Missing,
    /// The name could not be resolved (SERVFAIL).
    Unavailable,
    /// An upstream resolver responded.
    Forwarded,
    /// The query was malformed or unsupported.
    Refused,
    /// A concurrency limit was reached.
    Dropped,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DnsLabels {
    outcome: QueryOutcome,
}

/// Query counters, by outcome.
#[derive(Debug, Clone, Default)]
struct DnsMetrics {
    queries: Family<DnsLabels, Counter>,
}

impl DnsMetrics {
    fn new(metrics: &Metrics) -> Self {
        let counters = Self::default();
        metrics.register(|registry| {
            let help = "DNS queries, by outcome";
            registry.register("dns_questions", help, counters.queries.clone());
        });
        counters
    }

    fn count(&self, outcome: QueryOutcome) {
        self.queries.get_or_create(&DnsLabels { outcome }).inc();
    }
}
