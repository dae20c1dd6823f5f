//! Arithmetic on traffic statistics, and the limits and names that proxies, controllers and the CLI
//! share.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::maille::v1::{TrafficRow, TrafficStats};

/// The windows that a query may cover, in seconds. Controllers retain the longest.
pub const WINDOW_SECONDS: RangeInclusive<u32> = 10..=900;
/// The highest rate of events that one tap may request.
pub const MAX_TAP_EVENTS_PER_SECOND: u32 = 1_000;
/// The placeholder in a path template for a segment that looks like an identifier.
pub const ID_PLACEHOLDER: &str = "{id}";
/// The last segment of a path template that was truncated.
pub const REST_PLACEHOLDER: &str = "{...}";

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
        ] {
            *total = total.saturating_add(count);
        }
        if let Some(latency) = &other.latency {
            self.latency.get_or_insert_default().merge(latency);
        }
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
    }
}
