//! The rates, percentages and percentiles of some traffic. An unknown value is `-` or `null`, never
//! 0.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Serialize, Serializer};
use xds_api::maille::v1::{Flow, TrafficRow, TrafficStats};

/// Counts, and the time over which they were measured.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Figures {
    pub(crate) stats: TrafficStats,
    pub(crate) measured: Duration,
}

impl From<&TrafficRow> for Figures {
    fn from(row: &TrafficRow) -> Self {
        Self {
            stats: row.stats.clone().unwrap_or_default(),
            measured: Duration::from_millis(row.measured_millis),
        }
    }
}

/// Sums rows by the keys of their flows. A row counts for each of its keys.
pub(crate) fn group<'a, K: Ord, I: IntoIterator<Item = K>>(
    rows: &'a [TrafficRow],
    keys: impl Fn(&'a Flow) -> I,
) -> BTreeMap<K, Figures> {
    let mut groups: BTreeMap<K, Figures> = BTreeMap::new();
    for row in rows {
        for key in row.flow.iter().flat_map(&keys) {
            groups.entry(key).or_default().add(&row.into());
        }
    }
    groups
}

impl Figures {
    /// Adds other traffic of the same window, as [`TrafficRow::merge`] does.
    pub(crate) fn add(&mut self, other: &Self) {
        self.stats.merge(&other.stats);
        self.measured = self.measured.max(other.measured);
    }

    /// Returns the rate of one of the counts.
    pub(crate) fn per_second(&self, count: u64) -> Option<f64> {
        (!self.measured.is_zero()).then(|| count as f64 / self.measured.as_secs_f64())
    }

    pub(crate) fn has_requests(&self) -> bool {
        self.stats.requests > 0
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.stats.connections > 0 || self.stats.connections_open > 0 || self.bytes() > 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.stats
            .client_bytes
            .saturating_add(self.stats.server_bytes)
    }

    /// Returns the number of attempts, including retries.
    fn attempts(&self) -> u64 {
        self.stats.requests.saturating_add(self.stats.retries)
    }

    /// Formats the share of requests that succeeded.
    pub(crate) fn success(&self) -> String {
        percentage(self.stats.succeeded(), self.stats.requests)
    }

    /// Formats the share of attempts that succeeded, which is the success rate without retries.
    pub(crate) fn attempt_success(&self) -> String {
        percentage(self.stats.succeeded(), self.attempts())
    }

    /// Formats the requests per second.
    pub(crate) fn rate(&self) -> String {
        self.request_rate(self.stats.requests)
    }

    /// Formats the attempts per second.
    pub(crate) fn attempt_rate(&self) -> String {
        self.request_rate(self.attempts())
    }

    fn request_rate(&self, count: u64) -> String {
        let rate = self.per_second(count).filter(|_| self.has_requests());
        rate.map_or_else(unknown, format_rate)
    }

    /// Formats a quantile of the request durations.
    pub(crate) fn latency(&self, quantile: f64) -> String {
        self.stats
            .latency(quantile)
            .map_or_else(unknown, format_duration)
    }

    /// Formats the number of denied requests and connections.
    pub(crate) fn denied(&self) -> String {
        let has_traffic = self.has_requests() || self.has_connections();
        count_if(
            has_traffic || self.stats.total_denied() > 0,
            self.stats.total_denied(),
        )
    }

    /// Formats one of the counts of requests.
    pub(crate) fn requests(&self, count: u64) -> String {
        count_if(self.has_requests(), count)
    }

    /// Formats one of the counts of connections.
    pub(crate) fn connections(&self, count: u64) -> String {
        count_if(self.has_connections(), count)
    }

    /// Formats the rate of one of the byte counts. Only native proxies count bytes.
    pub(crate) fn byte_rate(&self, bytes: u64) -> String {
        let rate = self.per_second(bytes).filter(|_| self.bytes() > 0);
        rate.map_or_else(unknown, |rate| format!("{}/s", format_bytes(rate)))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FiguresView {
    requests: u64,
    succeeded: u64,
    failed: u64,
    denied: u64,
    retries: u64,
    success_rate: Option<f64>,
    requests_per_second: Option<f64>,
    p50_seconds: Option<f64>,
    p95_seconds: Option<f64>,
    p99_seconds: Option<f64>,
    connections: u64,
    connections_failed: u64,
    connections_denied: u64,
    connections_open: u64,
    client_bytes: u64,
    server_bytes: u64,
    measured_seconds: f64,
}

impl Serialize for Figures {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let stats = &self.stats;
        let seconds = |quantile| stats.latency(quantile).map(|it| it.as_secs_f64());
        let success_rate = stats.succeeded() as f64 / stats.requests as f64;
        let view = FiguresView {
            requests: stats.requests,
            succeeded: stats.succeeded(),
            failed: stats.failed,
            denied: stats.denied,
            retries: stats.retries,
            success_rate: self.has_requests().then_some(success_rate),
            requests_per_second: self
                .per_second(stats.requests)
                .filter(|_| self.has_requests()),
            p50_seconds: seconds(0.5),
            p95_seconds: seconds(0.95),
            p99_seconds: seconds(0.99),
            connections: stats.connections,
            connections_failed: stats.connections_failed,
            connections_denied: stats.connections_denied,
            connections_open: stats.connections_open,
            client_bytes: stats.client_bytes,
            server_bytes: stats.server_bytes,
            measured_seconds: self.measured.as_secs_f64(),
        };
        view.serialize(out)
    }
}

fn unknown() -> String {
    "-".to_owned()
}

fn count_if(is_known: bool, count: u64) -> String {
    if is_known {
        count.to_string()
    } else {
        unknown()
    }
}

/// Rounds down, so that 100.00% means no failures.
fn percentage(part: u64, whole: u64) -> String {
    let basis_points = (u128::from(part) * 10_000).checked_div(whole.into());
    basis_points.map_or_else(unknown, |it| format!("{}.{:02}%", it / 100, it % 100))
}

/// Formats a rate. Rare traffic does not round to zero.
pub(crate) fn format_rate(rate: f64) -> String {
    match rate {
        0.0 => "0".to_owned(),
        ..0.05 => "<0.1".to_owned(),
        ..100.0 => format!("{rate:.1}"),
        _ => format!("{rate:.0}"),
    }
}

/// Formats a duration with two or three significant digits.
pub(crate) fn format_duration(duration: Duration) -> String {
    match duration.as_secs_f64() * 1_000.0 {
        millis @ ..1.0 => format!("{millis:.2}ms"),
        millis @ ..10.0 => format!("{millis:.1}ms"),
        millis @ ..1_000.0 => format!("{millis:.0}ms"),
        millis @ ..100_000.0 => format!("{:.1}s", millis / 1_000.0),
        millis => format!("{:.0}s", millis / 1_000.0),
    }
}

/// Formats a number of bytes in decimal units.
pub(crate) fn format_bytes(bytes: f64) -> String {
    match bytes {
        ..1e3 => format!("{bytes:.0}B"),
        ..1e6 => format!("{:.1}kB", bytes / 1e3),
        ..1e9 => format!("{:.1}MB", bytes / 1e6),
        _ => format!("{:.1}GB", bytes / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_requests_are_not_successes_and_retries_lower_the_attempt_rate() {
        let check = |[requests, failed, denied, retries]: [u64; 4], expected: [&str; 4]| {
            let stats = TrafficStats {
                requests,
                failed,
                denied,
                retries,
                ..TrafficStats::default()
            };
            let measured = Duration::from_secs(50);
            let it = Figures { stats, measured };
            assert_eq!(
                [
                    it.success(),
                    it.rate(),
                    it.attempt_success(),
                    it.attempt_rate()
                ],
                expected
            );
        };
        check([0, 0, 0, 0], ["-", "-", "-", "-"]);
        check([1, 0, 1, 0], ["0.00%", "<0.1", "0.00%", "<0.1"]);
        check([100, 0, 0, 100], ["100.00%", "2.0", "50.00%", "4.0"]);
        check([100_000, 1, 0, 0], ["99.99%", "2000", "99.99%", "2000"]);
    }
}
