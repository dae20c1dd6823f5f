//! Averages of the time until a response begins, in seconds.

use std::time::Duration;
use tokio::time::Instant;

/// The samples that establish the usual latency. None weighs more than one of these afterwards.
const FIRST_SAMPLES: u32 = 10;
/// The time in which a queue should drain: this many usual latencies, and at least a minute.
const DRAIN_TIME: f64 = 100.0;
const MIN_DRAIN_TIME: f64 = 60.0;
/// The usual latency covers about this many drain times.
const USUAL_PERIOD: f64 = 10.0;
/// The time constant with which a peak decays, as in Finagle and Linkerd.
const PEAK_PERIOD: Duration = Duration::from_secs(10);

/// The long-term mean, which is zero before the first sample.
#[derive(Debug, Default)]
pub(super) struct UsualLatency {
    pub(super) mean: f64,
    samples: u32,
    pub(super) updated_at: Option<Instant>,
}

impl UsualLatency {
    /// Adds a sample. An established mean ignores those within the drain time of a skipped turn,
    /// or a queue that avoidance causes would become usual.
    pub(super) fn add(&mut self, seconds: f64, skipped_at: Option<Instant>, now: Instant) {
        let drain_time = MIN_DRAIN_TIME.max(DRAIN_TIME * self.mean);
        let age = |time: Instant| (now - time).as_secs_f64() / drain_time;
        if self.samples >= FIRST_SAMPLES && skipped_at.is_some_and(|at| age(at) < 1.0) {
            return;
        }
        self.samples = self.samples.saturating_add(1);
        let by_age = self.updated_at.replace(now).map_or(0.0, age) / USUAL_PERIOD;
        let weight = by_age.min(1.0 / f64::from(FIRST_SAMPLES));
        self.mean += weight.max(1.0 / f64::from(self.samples)) * (seconds - self.mean);
    }
}

/// A moving average that jumps to a peak. It decays without samples, so that a slow endpoint is
/// tried again.
#[derive(Debug, Default)]
pub(super) struct PeakEwma(Option<(f64, Instant)>);

impl PeakEwma {
    pub(super) fn get(&self, now: Instant) -> Option<f64> {
        self.0.map(|(peak, since)| peak * retained(now - since))
    }

    pub(super) fn add(&mut self, seconds: f64, now: Instant) {
        let (peak, since) = self.0.unwrap_or((seconds, now));
        let average = seconds + (peak - seconds) * retained(now - since);
        self.0 = Some((average.max(seconds), now));
    }
}

fn retained(age: Duration) -> f64 {
    (-age.div_duration_f64(PEAK_PERIOD)).exp()
}
