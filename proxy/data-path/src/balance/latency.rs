//! Peak EWMA latency, as in Finagle and linkerd: a moving average that jumps to a peak and falls
//! slowly. It decays towards zero between responses, so that a once-slow endpoint is tried again.

use std::time::Duration;
use tokio::time::Instant;

/// The latency assumed while an endpoint's first request is in flight. High enough to avoid
/// flooding it.
const INITIAL_ESTIMATE: Duration = Duration::from_millis(30);
/// The time constant: after this long, a sample has about a third of its weight.
const DECAY: Duration = Duration::from_secs(10);
/// Samples needed for the full `DECAY`. Fewer decay proportionally faster, because a first response
/// includes warm-up and would otherwise starve the endpoint for half a minute.
const FULL_CONFIDENCE_SAMPLES: u32 = 10;
/// Below this, `1 - x` is within half a percent of `exp(-x)` and cheaper.
const LINEAR_THRESHOLD: f64 = 0.1;

#[derive(Debug, Default)]
pub(super) struct PeakEwma {
    seconds: f64,
    samples: u32,
    /// The time of the last sample.
    updated_at: Option<Instant>,
}

impl PeakEwma {
    /// Returns the estimated latency in seconds. `busy` means that requests are in flight. An idle
    /// endpoint without samples gets zero, so that it is tried first.
    pub(super) fn get(&self, now: Instant, busy: bool) -> f64 {
        match self.updated_at {
            Some(at) => self.seconds * self.decay_factor(at, now),
            None if busy => INITIAL_ESTIMATE.as_secs_f64(),
            None => 0.0,
        }
    }

    pub(super) fn add(&mut self, seconds: f64, now: Instant) {
        self.seconds = match self.updated_at {
            Some(at) if seconds < self.seconds => {
                let factor = self.decay_factor(at, now);
                self.seconds * factor + seconds * (1.0 - factor)
            }
            _ => seconds,
        };
        self.samples = (self.samples + 1).min(FULL_CONFIDENCE_SAMPLES);
        self.updated_at = Some(now);
    }

    /// Returns the remaining weight of a sample taken at `at`.
    fn decay_factor(&self, at: Instant, now: Instant) -> f64 {
        let time_constant =
            DECAY.as_secs_f64() * f64::from(self.samples) / f64::from(FULL_CONFIDENCE_SAMPLES);
        let age = now.saturating_duration_since(at).as_secs_f64() / time_constant;
        if age < LINEAR_THRESHOLD {
            1.0 - age
        } else {
            (-age).exp()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the estimate after `samples` samples of one second and an idle period.
    fn after(samples: u32, idle: Duration) -> f64 {
        let (mut latency, now) = (PeakEwma::default(), Instant::now());
        (0..samples).for_each(|_| latency.add(1.0, now));
        latency.get(now + idle, false)
    }

    #[test]
    fn latency_decays_faster_with_few_samples() {
        assert!((0.989..0.991).contains(&after(10, SECOND / 10)));
        assert!((0.36..0.37).contains(&after(10, 10 * SECOND)));
        assert!((0.36..0.37).contains(&after(1, SECOND)));
        assert!(after(1, 6 * SECOND) < 0.003);
    }

    #[test]
    fn peak_applies_immediately_and_improvement_gradually() {
        let (mut latency, now) = (PeakEwma::default(), Instant::now());
        assert_eq!(latency.get(now, false), 0.0);
        assert_eq!(latency.get(now, true), INITIAL_ESTIMATE.as_secs_f64());
        (0..FULL_CONFIDENCE_SAMPLES).for_each(|_| latency.add(0.01, now));
        latency.add(1.0, now);
        assert_eq!(latency.get(now, true), 1.0);
        latency.add(0.01, now + SECOND);
        let later = latency.get(now + SECOND, true);
        assert!((0.90..0.92).contains(&later), "{later}");
    }
}
