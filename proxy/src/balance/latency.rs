//! How long an endpoint takes: a moving average that jumps up to a peak and comes down slowly (Finagle's and linkerd's peak
//! EWMA). Between answers it decays towards nothing, so that an endpoint that was slow once is tried again.

use std::time::Duration;
use tokio::time::Instant;

/// What an endpoint that has not answered yet is taken to need while it is being tried: high enough not to be flooded.
const INITIAL_ESTIMATE: Duration = Duration::from_millis(30);
/// After this long a past latency counts a third.
const DECAY: Duration = Duration::from_secs(10);
/// So many answers make a latency worth remembering for `DECAY`. Fewer are forgotten sooner, in proportion: a first answer
/// has warmed up the application, and one that nobody doubts for half a minute would starve the endpoint.
const FULL_CONFIDENCE_SAMPLES: u32 = 10;
/// Up to here the first two terms of the exponential are exact to half a percent, and cost no call.
const LINEAR_THRESHOLD: f64 = 0.1;

#[derive(Debug, Default)]
pub(super) struct PeakEwma {
    seconds: f64,
    samples: u32,
    /// When the last answer came.
    updated_at: Option<Instant>,
}

impl PeakEwma {
    /// What the next request may take, in seconds. `busy`: requests are under way. Who has never answered is tried first.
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

    /// The part of a past latency that still counts.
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

    /// After `answers` of one second and a pause.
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
