//! The rates, percentages and percentiles of some traffic. An unknown value is `-` or `null`, never
//! 0.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Serialize, Serializer};
use xds_api::maille::v1::{Flow, TrafficRow, TrafficStats};
use xds_api::traffic::{FIRST_HTTP_STATUS, grpc_status_name, is_error_status};

use super::format::{format_bytes, format_duration, format_rate};

/// The number of errors that a cell lists.
const MAX_LISTED_ERRORS: usize = 2;

/// Counts, and the time over which they were measured.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Figures {
    pub stats: TrafficStats,
    pub measured: Duration,
    /// The failed and denied requests and connections, by reason. Needs rows that are grouped by
    /// it.
    pub errors: BTreeMap<String, u64>,
    /// The successes whose status blames the client, such as `HTTP 404`.
    pub client_errors: BTreeMap<String, u64>,
    /// The count of the row with the most errors, and the Unix time at which those began.
    onset: Option<(u64, i64)>,
}

impl From<&TrafficRow> for Figures {
    fn from(row: &TrafficRow) -> Self {
        let error = row.flow.as_ref().map_or("", |flow| &flow.error);
        let figures = Self::new(error, row.stats.clone().unwrap_or_default());
        let count = figures.errors.values().sum();
        Self {
            measured: Duration::from_millis(row.measured_millis),
            onset: (row.errors_since != 0).then_some((count, row.errors_since)),
            ..figures
        }
    }
}

/// Sums rows by the keys of their flows. A row counts for each of its keys.
pub fn group<'a, K: Ord, I: IntoIterator<Item = K>>(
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
    /// Describes the counts of one flow, whose error is empty for successes.
    pub fn new(error: &str, stats: TrafficStats) -> Self {
        let mut figures = Self::default();
        // The denials of an Envoy client come without their requests.
        let count = stats.total().max(stats.total_denied());
        if error.is_empty() {
            let statuses = stats
                .status_counts()
                .filter(|(code, _)| is_error_status(*code));
            figures.client_errors = statuses
                .map(|(code, count)| (status_name(code), count))
                .collect();
        } else if count > 0 {
            figures.errors.insert(error.to_owned(), count);
        }
        Self { stats, ..figures }
    }

    /// Adds other traffic of the same window, as [`TrafficRow::merge`] does.
    pub fn add(&mut self, other: &Self) {
        self.stats.merge(&other.stats);
        self.measured = self.measured.max(other.measured);
        self.onset = self.onset.max(other.onset);
        for (sums, counts) in [
            (&mut self.errors, &other.errors),
            (&mut self.client_errors, &other.client_errors),
        ] {
            for (name, count) in counts {
                let sum = sums.entry(name.clone()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
    }

    /// Returns the Unix time at which the most frequent error began.
    pub fn errors_since(&self) -> Option<i64> {
        self.onset.map(|(_, since)| since)
    }

    /// Returns the reasons of failures and denials, and then the client errors, most frequent
    /// first.
    pub fn ranked_errors(&self) -> Vec<(&str, u64)> {
        let ranked = [&self.errors, &self.client_errors].map(|counts| {
            let mut counts: Vec<_> = counts
                .iter()
                .map(|(name, count)| (&**name, *count))
                .collect();
            counts.sort_by_key(|(_, count)| Reverse(*count));
            counts
        });
        ranked.concat()
    }

    /// Formats the first of [`Self::ranked_errors`].
    pub fn error_summary(&self) -> String {
        let errors = self.ranked_errors();
        let listed = list_counts(errors.iter().copied().take(MAX_LISTED_ERRORS));
        match errors.len().saturating_sub(MAX_LISTED_ERRORS) {
            0 => listed,
            more => format!("{listed}, {more} more"),
        }
    }

    /// Returns the completed requests by status, such as `HTTP 200`.
    pub fn statuses(&self) -> impl Iterator<Item = (String, u64)> {
        self.stats
            .status_counts()
            .map(|(code, count)| (status_name(code), count))
    }

    /// Formats all statuses.
    pub fn status_summary(&self) -> String {
        list_counts(self.statuses())
    }

    /// Returns the age of the oldest request in flight.
    pub fn oldest_in_flight(&self) -> Duration {
        Duration::from_millis(self.stats.oldest_in_flight_millis)
    }

    /// Formats the requests in flight, with the age of the oldest if that is notable.
    pub fn in_flight(&self) -> String {
        let count = count_if(self.knows_open_requests(), self.stats.in_flight);
        match self.oldest_in_flight().as_secs() {
            0 => count,
            _ => format!("{count} ({})", format_duration(self.oldest_in_flight())),
        }
    }

    /// Formats the open streams.
    pub fn streams(&self) -> String {
        count_if(self.knows_open_requests(), self.stats.streams_open)
    }

    /// Formats the rate of the bytes of bodies.
    pub fn body_rate(&self) -> String {
        let bytes = self
            .stats
            .request_bytes
            .saturating_add(self.stats.response_bytes);
        let rate = self.per_second(bytes).filter(|_| bytes > 0);
        rate.map_or_else(unknown, |rate| format!("{}/s", format_bytes(rate)))
    }

    /// Returns the number of requests that have not completed.
    pub fn open_requests(&self) -> u64 {
        self.stats.in_flight.saturating_add(self.stats.streams_open)
    }

    /// Returns whether open requests are reported. Envoy and gRPC report neither them nor statuses.
    fn knows_open_requests(&self) -> bool {
        self.open_requests() > 0 || self.stats.status_counts().next().is_some()
    }

    /// Returns whether there were requests, completed or not.
    pub fn has_http(&self) -> bool {
        self.has_requests() || self.open_requests() > 0
    }

    /// Returns the rate of one of the counts.
    pub fn per_second(&self, count: u64) -> Option<f64> {
        (!self.measured.is_zero()).then(|| count as f64 / self.measured.as_secs_f64())
    }

    pub fn has_requests(&self) -> bool {
        self.stats.requests > 0
    }

    pub fn has_connections(&self) -> bool {
        self.stats.connections > 0 || self.stats.connections_open > 0 || self.bytes() > 0
    }

    pub fn bytes(&self) -> u64 {
        self.stats
            .client_bytes
            .saturating_add(self.stats.server_bytes)
    }

    /// Returns the number of attempts, including retries.
    fn attempts(&self) -> u64 {
        self.stats.requests.saturating_add(self.stats.retries)
    }

    /// Formats the share of requests that succeeded.
    pub fn success(&self) -> String {
        percentage(self.stats.succeeded(), self.stats.requests)
    }

    /// Formats the share of attempts that succeeded, which is the success rate without retries.
    pub fn attempt_success(&self) -> String {
        percentage(self.stats.succeeded(), self.attempts())
    }

    /// Formats the requests per second.
    pub fn rate(&self) -> String {
        self.request_rate(self.stats.requests)
    }

    /// Formats the attempts per second.
    pub fn attempt_rate(&self) -> String {
        self.request_rate(self.attempts())
    }

    fn request_rate(&self, count: u64) -> String {
        let rate = self.per_second(count).filter(|_| self.has_requests());
        rate.map_or_else(unknown, format_rate)
    }

    /// Formats a quantile of the request durations.
    pub fn latency(&self, quantile: f64) -> String {
        self.stats
            .latency(quantile)
            .map_or_else(unknown, format_duration)
    }

    /// Formats the number of denied requests and connections.
    pub fn denied(&self) -> String {
        let has_traffic = self.has_http() || self.has_connections();
        count_if(
            has_traffic || self.stats.total_denied() > 0,
            self.stats.total_denied(),
        )
    }

    /// Formats one of the counts of requests.
    pub fn requests(&self, count: u64) -> String {
        count_if(self.has_requests(), count)
    }

    /// Formats one of the counts of connections.
    pub fn connections(&self, count: u64) -> String {
        count_if(self.has_connections(), count)
    }

    /// Formats the rate of one of the byte counts. Only native proxies count bytes.
    pub fn byte_rate(&self, bytes: u64) -> String {
        let rate = self.per_second(bytes).filter(|_| self.bytes() > 0);
        rate.map_or_else(unknown, |rate| format!("{}/s", format_bytes(rate)))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FiguresView<'a> {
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
    in_flight: u64,
    oldest_in_flight_seconds: Option<f64>,
    streams_open: u64,
    request_bytes: u64,
    response_bytes: u64,
    statuses: BTreeMap<String, u64>,
    errors: &'a BTreeMap<String, u64>,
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
            in_flight: stats.in_flight,
            oldest_in_flight_seconds: Some(self.oldest_in_flight().as_secs_f64())
                .filter(|it| *it > 0.0),
            streams_open: stats.streams_open,
            request_bytes: stats.request_bytes,
            response_bytes: stats.response_bytes,
            statuses: self.statuses().collect(),
            errors: &self.errors,
        };
        view.serialize(out)
    }
}

/// Names a code of `StatusCounts` as proxies name an error.
fn status_name(code: u32) -> String {
    if code < FIRST_HTTP_STATUS {
        format!("gRPC {}", grpc_status_name(code))
    } else {
        format!("HTTP {code}")
    }
}

fn list_counts(counts: impl Iterator<Item = (impl std::fmt::Display, u64)>) -> String {
    let items: Vec<String> = counts
        .map(|(name, count)| format!("{name} ({count})"))
        .collect();
    if items.is_empty() {
        unknown()
    } else {
        items.join(", ")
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
            let it = Figures {
                measured,
                ..Figures::new("", stats)
            };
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
