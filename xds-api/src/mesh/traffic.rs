//! Arithmetic on traffic statistics, and the limits and names that proxies, controllers and the CLI
//! share.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::maille::v1::{StatusCounts, TrafficRow, TrafficStats};
use crate::util::histogram::add_sparse;

/// The windows for which controllers have every detail, in seconds.
pub const WINDOW_SECONDS: RangeInclusive<u32> = 10..=900;
/// The windows that a query may cover, in seconds. Controllers retain the longest.
pub const HISTORY_SECONDS: RangeInclusive<u32> = 10..=86_400;
/// The limit on the `any_of` of a query. Each selector is compared with every flow.
pub const MAX_SELECTORS: usize = 64;
/// The most tables that a resent period names. A rolling restart of five controllers stays below.
pub const MAX_HOLDERS: usize = 8;
/// The most periods that a proxy resends.
pub const MAX_RESENT_PERIODS: usize = 64;
/// The highest rate of events that one tap may request.
pub const MAX_TAP_EVENTS_PER_SECOND: u32 = 1_000;
/// The placeholder in a path template for a segment that looks like an identifier.
pub const ID_PLACEHOLDER: &str = "{id}";
/// The last segment of a path template that was truncated.
pub const REST_PLACEHOLDER: &str = "{...}";

/// The reasons for which a proxy fails or denies traffic.
pub const ERROR_REASONS: [&str; 26] = [
    "auth_unavailable",
    "bad_request",
    "bad_response",
    "body_too_large",
    "cancelled",
    "connect",
    "denied",
    "egress_denied",
    "fault",
    "headers_too_large",
    "invalid_route",
    "misdirected",
    "no_backend",
    "no_destination",
    "no_endpoint",
    "no_route",
    "not_http",
    "overloaded",
    "plaintext",
    "rate_limited",
    "refused",
    "reset",
    "timeout",
    "tls",
    "unauthenticated",
    "uri_too_long",
];

/// The names of the gRPC status codes, by number.
pub const GRPC_STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns the name of a gRPC status code. As in gRPC, an undefined code is `UNKNOWN`.
pub fn grpc_status_name(code: u32) -> &'static str {
    let name = GRPC_STATUS_NAMES.get(code as usize);
    name.copied().unwrap_or("UNKNOWN")
}

/// The lowest code in [`StatusCounts`] that is an HTTP status.
pub const FIRST_HTTP_STATUS: u32 = 100;

/// Returns whether a code in [`StatusCounts`] reports an error. A gRPC client cancels a stream that
/// it no longer needs, so `CANCELLED` does not.
pub fn is_error_status(code: u32) -> bool {
    matches!(code, 2..FIRST_HTTP_STATUS | 400..)
}

impl StatusCounts {
    /// Adds to the count of a code.
    pub fn add(&mut self, code: u32, count: u64) {
        add_sparse(&mut self.codes, &mut self.counts, code, count);
    }

    /// Returns whether counts from the network are well formed, as [`Self::add`] assumes.
    pub fn is_valid(&self) -> bool {
        self.codes.len() == self.counts.len()
            && self.codes.is_sorted_by(|a, b| a < b)
            && self.codes.last() < Some(&1_000)
    }
}

impl TrafficStats {
    /// Adds `other`. Saturates, so that a proxy's absurd counts affect only the rows that it is in.
    pub fn merge(&mut self, other: &Self) {
        for (total, count) in [
            (&mut self.requests, other.requests),
            (&mut self.failed, other.failed),
            (&mut self.denied, other.denied),
            (&mut self.retries, other.retries),
            (&mut self.connections, other.connections),
            (&mut self.connections_failed, other.connections_failed),
            (&mut self.connections_denied, other.connections_denied),
            (&mut self.connections_open, other.connections_open),
            (&mut self.client_bytes, other.client_bytes),
            (&mut self.server_bytes, other.server_bytes),
            (&mut self.in_flight, other.in_flight),
            (&mut self.streams_open, other.streams_open),
            (&mut self.request_bytes, other.request_bytes),
            (&mut self.response_bytes, other.response_bytes),
            (&mut self.ejections, other.ejections),
        ] {
            *total = total.saturating_add(count);
        }
        if let Some(latency) = &other.latency {
            self.latency.get_or_insert_default().merge(latency);
        }
        for (code, count) in other.status_counts() {
            self.statuses.get_or_insert_default().add(code, count);
        }
        self.oldest_in_flight_millis = self
            .oldest_in_flight_millis
            .max(other.oldest_in_flight_millis);
    }

    /// Removes the figures that describe the end of the period, and returns them.
    pub fn take_gauges(&mut self) -> Self {
        Self {
            connections_open: std::mem::take(&mut self.connections_open),
            in_flight: std::mem::take(&mut self.in_flight),
            oldest_in_flight_millis: std::mem::take(&mut self.oldest_in_flight_millis),
            streams_open: std::mem::take(&mut self.streams_open),
            ejections: std::mem::take(&mut self.ejections),
            ..Self::default()
        }
    }

    /// Returns each code of [`StatusCounts`] with its count.
    pub fn status_counts(&self) -> impl Iterator<Item = (u32, u64)> {
        let statuses = self.statuses.iter();
        statuses.flat_map(|it| it.codes.iter().copied().zip(it.counts.iter().copied()))
    }

    /// Returns the number of requests that neither failed nor were denied.
    pub fn succeeded(&self) -> u64 {
        let unsuccessful = self.failed.saturating_add(self.denied);
        self.requests.saturating_sub(unsuccessful)
    }

    /// Returns the number of requests and connections.
    pub fn total(&self) -> u64 {
        self.requests.saturating_add(self.connections)
    }

    /// Returns the number of requests and connections that a policy denied.
    pub fn total_denied(&self) -> u64 {
        self.denied.saturating_add(self.connections_denied)
    }

    /// Returns the number of requests and connections that failed.
    pub fn total_failed(&self) -> u64 {
        self.failed.saturating_add(self.connections_failed)
    }

    /// Returns a quantile of the request durations, if any were measured.
    pub fn latency(&self, quantile: f64) -> Option<Duration> {
        self.latency.as_ref()?.quantile(quantile)
    }
}

impl TrafficRow {
    /// Adds the counts of another row of the same window.
    ///
    /// All periods end at about the same time, so the longest contains the others. A workload that
    /// replaced another one in the middle of the window therefore does not inflate the rate.
    pub fn merge(&mut self, other: &Self) {
        if let Some(stats) = &other.stats {
            self.stats.get_or_insert_default().merge(stats);
        }
        self.measured_millis = self.measured_millis.max(other.measured_millis);
        let starts = [self.errors_since, other.errors_since].into_iter();
        self.errors_since = starts.filter(|start| *start != 0).min().unwrap_or(0);
    }
}

/// The most bounds of a latency histogram in a proxy's metrics.
pub const MAX_HISTOGRAM_BUCKETS: usize = 32;
/// The start of a JWT. An access log hides a header that has one, whatever its name is.
pub const JWT_PREFIX: &str = "eyJ";
