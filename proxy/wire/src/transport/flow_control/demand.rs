//! Estimates the window that a connection's traffic needs, from its bandwidth-delay product.

use std::time::Duration;
use tokio::time::Instant;

/// The window for each byte that arrives in a round trip. A sender that the window limits uses
/// about half of it, so its window then doubles.
const GAIN: f64 = 4.0;
/// How long a peak counts, so that occasional transfers do not each start slowly.
const PEAK_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct BdpEstimator {
    /// The current sample, which lasts at least a round trip.
    since: Instant,
    bytes: usize,
    peak: Option<(usize, Instant)>,
}

impl BdpEstimator {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: now,
            bytes: 0,
            peak: None,
        }
    }

    /// Counts received bytes. Returns the window that is needed, or `None` without recent input.
    pub(super) fn update(
        &mut self,
        received: usize,
        round_trip: Option<Duration>,
        now: Instant,
    ) -> Option<usize> {
        self.peak.take_if(|(_, at)| now - *at > PEAK_LIFETIME);
        self.bytes += received;
        let (elapsed, round_trip) = (now - self.since, round_trip.unwrap_or_default());
        let part = if elapsed > round_trip {
            round_trip.div_duration_f64(elapsed)
        } else {
            1.0
        };
        let window = (GAIN * part * self.bytes as f64) as usize;
        // Probes alone must not keep a connection's window large.
        if self.bytes >= super::CHECK_AFTER && self.peak.is_none_or(|(peak, _)| window >= peak / 2)
        {
            self.peak = Some((self.peak.map_or(window, |(peak, _)| peak.max(window)), now));
        }
        if elapsed > round_trip {
            (self.since, self.bytes) = (now, 0);
        }
        self.peak.map(|(peak, _)| peak)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demand_follows_the_round_trip_and_expires() {
        for (millis, expected) in [(1, 390_000..410_000), (80, 31_000_000..33_000_000)] {
            let (start, round_trip) = (Instant::now(), Some(Duration::from_millis(millis)));
            let (mut demand, mut window) = (BdpEstimator::new(start), None);
            // 100 MB/s.
            for step in 1..=200 {
                window =
                    demand.update(200_000, round_trip, start + Duration::from_millis(2 * step));
            }
            assert!(
                window.is_some_and(|bytes| expected.contains(&bytes)),
                "{window:?}"
            );
            demand.update(0, round_trip, start + PEAK_LIFETIME / 2);
            assert_eq!(
                demand.update(9, round_trip, start + 2 * PEAK_LIFETIME),
                None
            );
        }
    }
}
