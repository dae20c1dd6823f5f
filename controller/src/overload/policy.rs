//! The measures that a controller takes near its memory limit. Pure: time is an argument.
//!
//! The limit also covers the binary and the kernel's memory for sockets, so the thresholds leave
//! room for those.

use std::time::{Duration, Instant};

use xds_api::maille::v1::MemoryStatus;

/// Statistics resume below this percentage of the limit.
const RESUME_PERCENT: u64 = 60;
const DROP_STATISTICS_PERCENT: u64 = 70;
const LIMIT_STREAMS_PERCENT: u64 = 80;
/// From this percentage, each further one doubles the time between handshakes.
const THROTTLE_PERCENT: u64 = 82;
/// Some handshakes must always complete, so that certificates are renewed.
const MAX_HANDSHAKE_INTERVAL: Duration = Duration::from_secs(1);
/// Admitted streams can still grow, so some are closed from this percentage.
const SHED_PERCENT: u64 = 88;
/// If closing half of the streams has not helped, the others stay open up to this percentage.
const CRITICAL_PERCENT: u64 = 94;
/// A snapshot or a large query takes memory for this long, and must not cost the statistics.
const PEAK_LENGTH: Duration = Duration::from_secs(3);
/// While memory is free, the limit on streams stays this many steps above their number.
const SPARE_STEPS: usize = 3;
/// Dropping the statistics frees memory, which must not resume them at once.
const STATISTICS_PAUSE: Duration = Duration::from_secs(600);
/// The allocator needs half of this to return the pages of closed streams.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// A step of the limit is one stream in this many.
const STEP_DIVISOR: usize = 20;
/// So few streams are not the cause, and rejecting them would only stop a small mesh.
const MIN_STREAMS: usize = 32;

/// Returns the least time between two handshakes on the mesh port. Connections without a stream
/// accumulate too, such as those whose certificates wait for an election or a token review.
pub(crate) fn handshake_interval(memory: MemoryStatus) -> Duration {
    let percent = (memory.used_bytes * 100).checked_div(memory.limit_bytes);
    let excess = percent.and_then(|it| it.min(100).checked_sub(THROTTLE_PERCENT));
    Duration::from_millis(excess.map_or(0, |it| 1 << it)).min(MAX_HANDSHAKE_INTERVAL)
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct OverloadDecision {
    pub drops_statistics: bool,
    /// A count, so that a new stream can replace a closed one. The allocator reuses that stream's
    /// memory, but the resident size may never show it as free.
    pub stream_limit: Option<usize>,
    /// The number of streams to close now.
    pub shed: usize,
}

#[derive(Debug, Default)]
pub(super) struct OverloadPolicy {
    /// The time and the limit of the last sample that was too high for statistics.
    last_pressure: Option<(Instant, u64)>,
    high_since: Option<Instant>,
    stream_limit: Option<StreamLimit>,
}

#[derive(Debug)]
struct StreamLimit {
    /// The most streams that have fitted.
    peak: usize,
    current: usize,
    changed: Instant,
}

impl OverloadPolicy {
    /// Handles a sample of the memory in bytes, and of the number of open streams.
    pub(super) fn decide(
        &mut self,
        used: u64,
        limit: u64,
        streams: usize,
        now: Instant,
    ) -> OverloadDecision {
        let percent = used * 100 / limit.max(1);
        let shed = self.limit_streams(percent, streams, now);
        OverloadDecision {
            drops_statistics: self.drop_statistics(percent, limit, now),
            stream_limit: self.stream_limit.as_ref().map(|it| it.current),
            shed,
        }
    }

    fn drop_statistics(&mut self, percent: u64, limit: u64, now: Instant) -> bool {
        let is_high = percent >= DROP_STATISTICS_PERCENT;
        self.high_since = is_high.then_some(self.high_since.unwrap_or(now));
        let is_sustained = self.high_since.is_some_and(|it| now - it >= PEAK_LENGTH);
        if is_sustained || percent >= LIMIT_STREAMS_PERCENT {
            self.last_pressure = Some((now, limit));
        } else if percent < RESUME_PERCENT {
            self.last_pressure
                .take_if(|(time, old_limit)| now - *time >= STATISTICS_PAUSE || limit > *old_limit);
        }
        self.last_pressure.is_some()
    }

    /// Adjusts the limit on streams, and returns the number to close.
    fn limit_streams(&mut self, percent: u64, streams: usize, now: Instant) -> usize {
        if percent < DROP_STATISTICS_PERCENT {
            self.stream_limit = None;
        } else if percent >= LIMIT_STREAMS_PERCENT {
            let peak = streams.max(MIN_STREAMS);
            self.stream_limit.get_or_insert(StreamLimit {
                peak,
                current: peak,
                changed: now,
            });
        }
        let limit = self.stream_limit.as_mut();
        let Some(limit) = limit.filter(|it| now - it.changed >= STEP_INTERVAL) else {
            return 0;
        };
        let step = limit.current / STEP_DIVISOR;
        let is_shedding_useful = limit.current > limit.peak / 2 || percent >= CRITICAL_PERCENT;
        if percent >= SHED_PERCENT && is_shedding_useful {
            limit.current = limit
                .current
                .min(streams)
                .saturating_sub(step)
                .max(MIN_STREAMS);
        } else if percent < LIMIT_STREAMS_PERCENT {
            limit.peak = limit.peak.max(streams);
            limit.current = limit.current.max(streams + SPARE_STEPS * step);
        } else {
            return 0;
        }
        limit.changed = now;
        streams.saturating_sub(limit.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second, the used bytes, the limit and the streams; then the fields of the decision.
    type Step = ((u64, u64, u64, usize), (bool, Option<usize>, usize));

    #[track_caller]
    fn check(steps: &[Step]) {
        let (mut policy, start) = (OverloadPolicy::default(), Instant::now());
        for &(sample @ (second, used, limit, streams), expected) in steps {
            let it = policy.decide(used, limit, streams, start + Duration::from_secs(second));
            assert_eq!(
                (it.drops_statistics, it.stream_limit, it.shed),
                expected,
                "{sample:?}"
            );
        }
    }

    #[test]
    fn statistics_go_first_then_new_streams_then_open_ones() {
        check(&[
            ((0, 69, 100, 400), (false, None, 0)),
            ((1, 70, 100, 500), (false, None, 0)),
            ((2, 80, 100, 1_000), (true, Some(1_000), 0)),
            ((3, 81, 100, 700), (true, Some(1_000), 0)),
            ((4, 88, 100, 1_000), (true, Some(950), 50)),
            ((4, 88, 100, 950), (true, Some(950), 0)),
            ((5, 88, 100, 950), (true, Some(903), 47)),
            ((6, 76, 100, 903), (true, Some(1_038), 0)),
            ((7, 69, 100, 903), (true, None, 0)),
        ]);
    }

    #[test]
    fn statistics_resume_after_a_pause_or_with_a_higher_limit() {
        check(&[
            ((0, 70, 100, 9), (false, None, 0)),
            ((3, 70, 100, 9), (true, None, 0)),
            ((602, 40, 100, 9), (true, None, 0)),
            ((603, 60, 100, 9), (true, None, 0)),
            ((604, 40, 100, 9), (false, None, 0)),
            ((608, 80, 100, 9), (true, Some(MIN_STREAMS), 0)),
            ((609, 70, u64::MAX, 9), (false, None, 0)),
        ]);
    }

    #[test]
    fn shedding_pauses_if_it_does_not_help() {
        check(&[
            ((0, 88, 100, 1_000), (true, Some(1_000), 0)),
            ((1, 88, 100, 550), (true, Some(500), 50)),
            ((2, 88, 100, 500), (true, Some(500), 0)),
            ((3, 94, 100, 500), (true, Some(475), 25)),
        ]);
    }

    #[test]
    fn shedding_pauses_at_half_of_a_limit_that_has_grown() {
        check(&[
            ((0, 80, 100, 0), (true, Some(MIN_STREAMS), 0)),
            ((1, 75, 100, 1_000), (true, Some(1_003), 0)),
            ((2, 88, 100, 550), (true, Some(500), 50)),
            ((3, 88, 100, 500), (true, Some(500), 0)),
        ]);
    }

    #[test]
    fn handshakes_slow_down_but_never_stop() {
        let millis =
            [(99, 0), (81, 100), (88, 100), (900, 100)].map(|(used_bytes, limit_bytes)| {
                handshake_interval(MemoryStatus {
                    used_bytes,
                    limit_bytes,
                    ..MemoryStatus::default()
                })
                .as_millis()
            });
        assert_eq!(millis, [0, 0, 64, 1_000]);
    }

    #[test]
    fn a_small_mesh_keeps_its_streams() {
        check(&[0, 1].map(|second| ((second, 99, 100, 30), (true, Some(MIN_STREAMS), 0))));
    }
}
