//! Gathers the evidence against an endpoint, and drives its [`Avoidance`] and [`Credit`] by it.

use super::avoidance::{Avoidance, Fault, Turn};
use super::credit::Credit;
use super::latency::{PeakEwma, UsualLatency};
use tokio::time::Instant;

/// An endpoint fails if this many requests in a row do.
const FAILURES_IN_A_ROW: u32 = 2;
/// It is slow if this many responses in a row are late, and hangs if none of as many has come.
const LATE_IN_A_ROW: u32 = 4;
/// In any steady traffic, fewer than a third of the responses are late (Markov's inequality). The
/// margin is for a busy host or a garbage collector.
const LATE: Threshold = Threshold {
    factor: 3.0,
    margin: 0.2,
};
/// The endpoints queue if most responses take longer. That must show before requests time out.
const DELAYED: Threshold = Threshold {
    factor: 1.5,
    margin: 0.02,
};
/// The weight of a response in the recent averages.
const RECENT_WEIGHT: f64 = 1.0 / 16.0;

/// A multiple of the usual latency, plus a margin in seconds.
struct Threshold {
    factor: f64,
    margin: f64,
}

/// The observations of all endpoints of a cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterHistory {
    usual: UsualLatency,
    delayed_share: f64,
    /// The failures so far of endpoints that were not known to fail.
    failures: u64,
    skipped_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct EndpointHistory {
    pub(super) avoidance: Avoidance,
    pub(super) peak: PeakEwma,
    pub(super) standing: Standing,
    credit: Credit,
    usual: UsualLatency,
    failures_in_a_row: u32,
    late_in_a_row: u32,
    responses: u64,
    /// The number of open requests since the last response, and the start of the first. Older ones,
    /// such as long polls, are no sign of a hang.
    unanswered: Option<(u32, Instant)>,
}

/// The figures by which two endpoints are compared.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Standing {
    /// All requests that await a response.
    waiting: u32,
    /// The recent mean latency, in seconds.
    latency: f64,
    /// Whether the last response was [`Verdict::Rejected`](super::Verdict::Rejected).
    pub(super) is_rejecting: bool,
}

/// The part of the history that belongs to one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trial {
    pub(super) started: Instant,
    /// The endpoint's number of responses at that time.
    responses: u64,
    /// The turns that were skipped before this request.
    skipped: u64,
    /// The run of failures that its good response head has ended. A failed body continues it.
    ended_run: u32,
}

impl EndpointHistory {
    pub(super) fn on_turn(&mut self, cluster: &ClusterHistory, now: Instant) -> Turn {
        if self.hangs(cluster, now) {
            self.avoidance.on_fault(Fault::Hangs, now);
        }
        match self.avoidance.on_turn(now) {
            Turn::Skip if !self.loses_turns(cluster, now) => Turn::Probe,
            turn => turn,
        }
    }

    /// A hanging endpoint needs no credit, because its requests may never end to repay it.
    pub(super) fn loses_turns(&self, cluster: &ClusterHistory, now: Instant) -> bool {
        self.avoidance.fault().is_some()
            && (self.credit.covers_skip(cluster.failures) || self.hangs(cluster, now))
    }

    pub(super) fn can_take_more(&self, cluster: &ClusterHistory) -> bool {
        self.avoidance.fault().is_none() && cluster.delayed_share < 0.5
    }

    /// Returns whether `other` lacks this endpoint's fault. Long polls look like a hang, and a slow
    /// dependency makes every endpoint slower than it was.
    pub(super) fn is_worse_than(&self, other: Standing) -> bool {
        match self.avoidance.fault() {
            Some(Fault::Fails) => true,
            Some(Fault::Hangs) => self.standing.waiting > other.waiting,
            Some(Fault::Slow) => self.standing.latency > DELAYED.factor * other.latency,
            None => false,
        }
    }

    pub(super) fn on_skip(&mut self, cluster: &mut ClusterHistory, now: Instant) {
        cluster.skipped_at = Some(now);
        self.credit.on_skip();
    }

    pub(super) fn start_waiting(&mut self, cluster: &ClusterHistory, now: Instant) -> Trial {
        let trial = Trial {
            started: now,
            responses: self.responses,
            skipped: self.credit.settle(cluster.failures),
            ended_run: 0,
        };
        self.resume_waiting(trial, now)
    }

    pub(super) fn resume_waiting(&mut self, mut trial: Trial, now: Instant) -> Trial {
        self.standing.waiting += 1;
        self.unanswered.get_or_insert((0, now)).0 += 1;
        trial.started = now;
        trial.responses = self.responses;
        trial
    }

    pub(super) fn stop_waiting(&mut self, trial: Trial) {
        self.standing.waiting -= 1;
        if trial.responses == self.responses
            && let Some((count, since)) = self.unanswered
        {
            self.unanswered = (count > 1).then(|| (count - 1, since));
        }
    }

    /// Records a response head that is no failure.
    pub(super) fn on_response(&mut self, mut trial: Trial) -> Trial {
        self.responses += 1;
        self.unanswered = None;
        trial.ended_run = std::mem::take(&mut self.failures_in_a_row);
        trial
    }

    /// Records the latency of such a response.
    pub(super) fn on_latency(&mut self, trial: Trial, cluster: &mut ClusterHistory, now: Instant) {
        let seconds = (now - trial.started).as_secs_f64();
        let has_past = self.usual.updated_at.is_some();
        cluster.count_delay(has_past && self.exceeds(DELAYED, seconds, cluster));
        if has_past && self.exceeds(LATE, seconds, cluster) {
            self.late_in_a_row = self.late_in_a_row.saturating_add(1);
            if self.late_in_a_row >= LATE_IN_A_ROW {
                self.avoidance.on_fault(Fault::Slow, now);
            }
        } else {
            self.late_in_a_row = 0;
            self.avoidance.on_good_response(trial.started);
            self.credit.on_good_response();
        }

        self.usual.add(seconds, cluster.skipped_at, now);
        cluster.usual.add(seconds, cluster.skipped_at, now);
        self.peak.add(seconds, now);
        let weight = RECENT_WEIGHT.max(1.0 / self.responses as f64);
        self.standing.latency += weight * (seconds - self.standing.latency);
    }

    pub(super) fn on_failure(&mut self, trial: Trial, cluster: &mut ClusterHistory, now: Instant) {
        self.credit.repay(trial.skipped);
        self.failures_in_a_row = self
            .failures_in_a_row
            .max(trial.ended_run)
            .saturating_add(1);
        cluster.failures += u64::from(self.failures_in_a_row <= FAILURES_IN_A_ROW);
        if self.failures_in_a_row >= FAILURES_IN_A_ROW {
            self.avoidance.on_fault(Fault::Fails, now);
        }
    }

    /// Records that the client gave up. That is a timeout if it waited for longer than usual.
    pub(super) fn on_cancelled(
        &mut self,
        trial: Trial,
        cluster: &mut ClusterHistory,
        now: Instant,
    ) {
        self.stop_waiting(trial);
        if (now - trial.started).as_secs_f64() > self.usual(cluster) {
            if self.avoidance.fault().is_none() {
                cluster.count_delay(true);
            }
            self.on_failure(trial, cluster, now);
        }
    }

    fn hangs(&self, cluster: &ClusterHistory, now: Instant) -> bool {
        // Before any endpoint has responded, all requests may be long ones.
        self.unanswered.is_some_and(|(count, since)| {
            count >= LATE_IN_A_ROW
                && cluster.usual.updated_at.is_some()
                && self.exceeds(LATE, (now - since).as_secs_f64(), cluster)
        })
    }

    fn exceeds(&self, threshold: Threshold, seconds: f64, cluster: &ClusterHistory) -> bool {
        seconds > threshold.factor * self.usual(cluster) + threshold.margin
    }

    /// An endpoint is slow only if it is slower than it was, and than the others are.
    fn usual(&self, cluster: &ClusterHistory) -> f64 {
        self.usual.mean.max(cluster.usual.mean)
    }
}

impl ClusterHistory {
    fn count_delay(&mut self, is_delayed: bool) {
        self.delayed_share += RECENT_WEIGHT * (f64::from(is_delayed) - self.delayed_share);
    }
}
