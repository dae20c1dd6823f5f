//! The observations of one endpoint on which `peak_ewma` decides.

use super::failures::FailureRate;
use super::latency::LatencyEstimate;
use super::probe::ProbeSchedule;
use std::time::Duration;
use tokio::time::Instant;

/// An endpoint hangs if this many consecutive requests are unanswered, and the first is late.
const HANGING_REQUESTS: u32 = 3;
/// A response that stays open for this long counts as a success, because it may never end.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(5);
/// Quicker responses are recent enough to show an endpoint's present state.
const OUTDATED_AFTER: Duration = Duration::from_secs(1);

/// The meaning of an attempt for its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Success,
    /// An error of the client or a policy, such as 404 or 403.
    Rejected,
    /// The endpoint is broken or overloaded.
    Failure,
}

/// The number of responses that an endpoint had sent when a request began to wait.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ResponseCount(u64);

#[derive(Debug, Default)]
pub(super) struct EndpointHistory {
    pub(super) latency: LatencyEstimate,
    pub(super) probes: Option<ProbeSchedule>,
    failures: FailureRate,
    is_rejecting: bool,
    responses: ResponseCount,
    /// The requests since the last response. Older ones, such as long polls, are no sign of a hang.
    unanswered: u32,
    unanswered_since: Option<Instant>,
    /// When the current run of failures began, if that was before a response's body.
    pub(super) failing_since: Option<Instant>,
    /// When the first good response after the last failure began.
    recovering_since: Option<Instant>,
}

/// An endpoint's state at the time of one pick.
#[derive(Debug, Clone, Copy)]
pub(super) struct Assessment {
    /// In seconds. `None` for a new endpoint.
    pub(super) latency: Option<f64>,
    /// The age in seconds of the first unanswered request, or zero.
    pub(super) waited: f64,
    /// Whether it is much slower than it usually is.
    pub(super) is_degraded: bool,
    /// Whether its last outcome was [`Verdict::Rejected`].
    pub(super) is_rejecting: bool,
    pub(super) failures: FailureRate,
}

impl EndpointHistory {
    pub(super) fn assess(&mut self, now: Instant) -> Assessment {
        if self
            .recovering_since
            .is_some_and(|since| now - since >= ESTABLISHED_AFTER)
        {
            self.record(Verdict::Success);
        }
        let waited = self
            .unanswered_since
            .map_or(0.0, |since| (now - since).as_secs_f64());
        let is_hanging = self.unanswered >= HANGING_REQUESTS && self.latency.is_late(waited);
        Assessment {
            latency: self.latency.recent(),
            waited,
            is_degraded: is_hanging || self.latency.is_mostly_late(),
            is_rejecting: self.is_rejecting,
            failures: self.failures,
        }
    }

    pub(super) fn start_waiting(&mut self, now: Instant) -> ResponseCount {
        self.unanswered += 1;
        self.unanswered_since.get_or_insert(now);
        self.responses
    }

    pub(super) fn is_silent_since(&self, started: ResponseCount) -> bool {
        started == self.responses
    }

    /// Undoes [`Self::start_waiting`], for a request that has no response.
    pub(super) fn stop_waiting(&mut self, started: ResponseCount) {
        if self.is_silent_since(started) {
            self.unanswered -= 1;
            self.unanswered_since.take_if(|_| self.unanswered == 0);
        }
    }

    /// Returns whether a long request began before the current failures, and so shows no recovery.
    pub(super) fn is_outdated(&self, started: Instant, now: Instant) -> bool {
        self.failing_since.is_some_and(|since| started < since) && now - started > OUTDATED_AFTER
    }

    /// Records the start of a response that is not a failure.
    pub(super) fn record_response(&mut self, now: Instant) {
        self.responses.0 += 1;
        (self.unanswered, self.unanswered_since) = (0, None);
        if self.failures.is_failing() {
            self.recovering_since.get_or_insert(now);
        }
    }

    pub(super) fn record(&mut self, verdict: Verdict) {
        self.recovering_since = None;
        self.failing_since.take_if(|_| verdict != Verdict::Failure);
        self.is_rejecting = verdict == Verdict::Rejected;
        self.failures.add(verdict == Verdict::Failure);
    }
}
