//! An endpoint's latency: a moving average that jumps to a peak and falls gradually, as in Finagle
//! and linkerd. It does not decay while requests wait, so it suits requests of any duration.

use std::time::Duration;
use tokio::time::Instant;

/// The weight of a sample in the recent averages.
const SAMPLE_WEIGHT: f64 = 0.25;
/// A sample replaces a peak of this age, so that one good probe ends an endpoint's avoidance.
const STALE_AFTER: Duration = Duration::from_millis(500);
/// The usual latency starts as the mean of this many samples.
const FIRST_SAMPLES: u32 = 20;
/// The time constant with which the usual latency changes after those.
const USUAL_PERIOD: Duration = Duration::from_secs(600);
/// A response is late after this multiple of the usual latency. In any steady distribution, fewer
/// than a third are (Markov's inequality).
const LATE_FACTOR: f64 = 3.0;
/// The seconds added to that, which a busy host or a garbage collector may take.
const LATE_MARGIN: f64 = 0.2;
/// An attempt that ends without success after this multiple of the usual latency has timed out.
const OVERDUE_FACTOR: f64 = 1.5;
/// The seconds added to that. Quicker cancellations, as of hedged requests, are no timeouts.
const OVERDUE_MARGIN: f64 = 0.02;

/// All latencies are in seconds.
#[derive(Debug, Default)]
pub(super) struct LatencyEstimate {
    /// The peak EWMA, and the time of its last sample.
    recent: Option<(f64, Instant)>,
    usual: f64,
    samples: u32,
    /// The share of recent attempts that were late.
    late_rate: f64,
}

impl LatencyEstimate {
    pub(super) fn recent(&self) -> Option<f64> {
        self.recent.map(|(seconds, _)| seconds)
    }

    pub(super) fn is_late(&self, seconds: f64) -> bool {
        seconds > LATE_FACTOR * self.usual + LATE_MARGIN
    }

    /// Returns whether most recent attempts were late, as when requests queue up.
    pub(super) fn is_mostly_late(&self) -> bool {
        self.late_rate > 0.5
    }

    pub(super) fn add(&mut self, seconds: f64, now: Instant) {
        self.count_late(self.samples > 0 && self.is_late(seconds));
        let (peak, updated_at) = self.recent.unwrap_or((seconds, now));
        let age = (now - updated_at).as_secs_f64();
        let weight = (age / STALE_AFTER.as_secs_f64()).clamp(SAMPLE_WEIGHT, 1.0);
        self.recent = Some((seconds.max(peak + weight * (seconds - peak)), now));

        let weight = if self.samples < FIRST_SAMPLES {
            self.samples += 1;
            1.0 / f64::from(self.samples)
        } else {
            (age / USUAL_PERIOD.as_secs_f64()).min(1.0 / f64::from(FIRST_SAMPLES))
        };
        self.usual += weight * (seconds - self.usual);
    }

    /// Adds the duration of a failed or cancelled attempt, which can only raise the estimate.
    /// Returns whether the attempt was overdue.
    pub(super) fn add_lower_bound(&mut self, seconds: f64, now: Instant) -> bool {
        let limit = if self.samples == 0 {
            LATE_MARGIN
        } else {
            OVERDUE_FACTOR * self.usual + OVERDUE_MARGIN
        };
        let is_overdue = seconds > limit;
        if is_overdue {
            self.count_late(true);
        }
        if is_overdue || self.samples == 0 {
            self.recent = Some((self.recent().unwrap_or(0.0).max(seconds), now));
        }
        is_overdue
    }

    fn count_late(&mut self, is_late: bool) {
        self.late_rate += SAMPLE_WEIGHT * (f64::from(is_late) - self.late_rate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_applies_at_once_and_falls_gradually_unless_it_is_stale() {
        let (mut latency, now) = (LatencyEstimate::default(), Instant::now());
        for (sample, at, expected) in [
            (1.0, now, 1.0),
            (9.0, now, 9.0),
            (1.0, now, 7.0),
            (1.0, now + STALE_AFTER, 1.0),
        ] {
            latency.add(sample, at);
            assert_eq!(latency.recent(), Some(expected));
        }
    }
}
