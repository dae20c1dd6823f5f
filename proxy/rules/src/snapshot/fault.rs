//! The faults to inject into the attempts of a route.

use crate::serialize::readable;
use http::StatusCode;
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The faults of one `FaultPolicy`. The delay and the failure are sampled independently.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Faults {
    /// `<namespace>/<policy>`, for metrics.
    pub policy: Arc<str>,
    /// The percentage of attempts to delay.
    pub delay_percent: u32,
    /// The length of the delay.
    #[serde(serialize_with = "readable")]
    pub delay: Option<Duration>,
    /// The percentage of attempts to fail.
    pub failure_percent: u32,
    /// The result of those attempts.
    pub failure: Option<InjectedFailure>,
    /// The time at which the faults stop, in Unix seconds.
    pub expires_at: Option<u64>,
}

impl Faults {
    /// Returns whether the faults have stopped by `now`.
    pub fn is_expired(&self, now: SystemTime) -> bool {
        let elapsed = now.duration_since(SystemTime::UNIX_EPOCH);
        let now = elapsed.unwrap_or_default().as_secs();
        self.expires_at.is_some_and(|expiry| expiry <= now)
    }
}

/// The result of an attempt that fault injection ended before it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum InjectedFailure {
    /// An abort with an HTTP status.
    HttpStatus(#[serde(serialize_with = "readable")] StatusCode),
    /// An abort with a gRPC status.
    GrpcStatus(u8),
    /// A connection reset.
    Reset,
    /// A timeout that expired during the delay.
    Timeout,
}
