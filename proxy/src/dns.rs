//! DNS for the host: `<service>.<namespace>.mesh` is answered from what the control plane tells, everything else is passed on.

pub(crate) mod message;
mod serve;
#[cfg(test)]
mod tests;

pub use serve::{DnsBindError, start};

use crate::metrics::Metrics;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// What became of a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum QueryOutcome {
    /// Answered with addresses, or that there are none of this kind.
    Answered,
    /// There is no such service.
    Missing,
    /// Nobody could say: SERVFAIL.
    Unavailable,
    /// A resolver answered.
    Forwarded,
    /// Not understood.
    Refused,
    /// There were too many at once.
    Dropped,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DnsLabels {
    outcome: QueryOutcome,
}

/// Counts questions.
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
