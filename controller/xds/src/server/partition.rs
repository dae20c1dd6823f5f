//! Load shedding during a partition. A partitioned controller cannot ask whether its peers are more
//! up to date, so it infers this from its clients: one that is shed and finds a better controller
//! stays there, and one that finds none returns. A few are shed first, to decide about the rest.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Ticks to wait first. Clients of failed controllers may show that no other is available.
const OBSERVE_TICKS: u32 = 10;
/// Streams that are shed first, as a probe.
const PROBE_STREAMS: usize = 3;
/// Ticks to wait after the probe. A client tries each other controller for a few seconds.
const PROBE_TICKS: u32 = 30;
/// Returning clients needed to stop shedding. A single one may just know no other controller.
const RETURN_THRESHOLD: usize = 2;
/// Streams opened within this window count as one attempt. Some clients open one per type.
const ATTEMPT_WINDOW: Duration = Duration::from_secs(5);
/// How long a returning client is remembered, so that clients are not shed repeatedly.
const RETURN_TTL: Duration = Duration::from_secs(300);

/// The state of one partition.
#[derive(Debug, Default)]
pub(super) struct PartitionState {
    /// Consecutive ticks without enough returning clients.
    ticks: u32,
    /// Connection attempts during the partition, by node.
    attempts: BTreeMap<String, AttemptTimes>,
}

/// A client's first and latest connection attempts.
#[derive(Debug)]
struct AttemptTimes {
    first: Instant,
    last: Instant,
}

impl PartitionState {
    /// Records that a client is opening a stream.
    pub(super) fn record_attempt(&mut self, node: String, now: Instant) {
        let new = AttemptTimes {
            first: now,
            last: now,
        };
        self.attempts.entry(node).or_insert(new).last = now;
    }

    /// Returns how many streams to shed now, at most `max_count` after the probe. Called once a
    /// second.
    pub(super) fn tick(&mut self, max_count: usize, now: Instant) -> usize {
        self.attempts
            .retain(|_, times| now < times.last + RETURN_TTL);
        let has_returned = |times: &&AttemptTimes| times.last >= times.first + ATTEMPT_WINDOW;
        if self.attempts.values().filter(has_returned).count() >= RETURN_THRESHOLD {
            self.ticks = 0;
            return 0;
        }
        self.ticks += 1;
        match self.ticks {
            OBSERVE_TICKS => PROBE_STREAMS,
            _ if self.peers_are_healthier() => max_count,
            _ => 0,
        }
    }

    /// Returns whether the shed clients have stayed away.
    pub(super) fn peers_are_healthier(&self) -> bool {
        self.ticks > OBSERVE_TICKS + PROBE_TICKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MAX_COUNT: usize = 20;

    /// Simulates `seconds` ticks in which the given clients connect. Returns the streams shed.
    fn run_for(
        partition: &mut PartitionState,
        now: &mut Instant,
        seconds: u32,
        connecting: &[&str],
    ) -> usize {
        let mut shed = 0;
        for _ in 0..seconds {
            *now += SECOND;
            for node in connecting {
                partition.record_attempt((*node).to_owned(), *now);
            }
            shed += partition.tick(MAX_COUNT, *now);
        }
        shed
    }

    #[test]
    fn all_clients_are_shed_if_the_probes_stay_away() {
        let (mut partition, mut now) = (PartitionState::default(), Instant::now());
        assert_eq!(
            run_for(&mut partition, &mut now, OBSERVE_TICKS, &[]),
            PROBE_STREAMS
        );
        // A single client that knows no other controller does not stop the shedding.
        let alone = &["shop/alone"];
        assert_eq!(run_for(&mut partition, &mut now, PROBE_TICKS, alone), 0);
        assert!(!partition.peers_are_healthier());
        assert_eq!(run_for(&mut partition, &mut now, 2, alone), 2 * MAX_COUNT);
        assert!(partition.peers_are_healthier());
    }

    #[test]
    fn shedding_stops_if_the_probes_return() {
        let (mut partition, mut now) = (PartitionState::default(), Instant::now());
        assert_eq!(
            run_for(&mut partition, &mut now, OBSERVE_TICKS, &[]),
            PROBE_STREAMS
        );
        let returning = &["shop/a", "shop/b", "shop/c"];
        assert_eq!(run_for(&mut partition, &mut now, 3_600, returning), 0);
        assert!(!partition.peers_are_healthier());
        // The other controllers recover while this one is still partitioned.
        let later = run_for(&mut partition, &mut now, 600, &[]);
        assert!(later > PROBE_STREAMS, "{later}");
    }

    #[test]
    fn nothing_is_shed_if_other_clients_found_no_controller() {
        let (mut partition, mut now) = (PartitionState::default(), Instant::now());
        let lost = &["shop/a", "shop/b"];
        assert_eq!(run_for(&mut partition, &mut now, 3_600, lost), 0);
    }

    #[test]
    fn streams_opened_together_count_as_one_attempt() {
        let (mut partition, mut now) = (PartitionState::default(), Instant::now());
        for _ in 0..4 {
            partition.record_attempt("shop/a".to_owned(), now);
            partition.record_attempt("shop/b".to_owned(), now);
        }
        assert_eq!(
            run_for(&mut partition, &mut now, OBSERVE_TICKS, &[]),
            PROBE_STREAMS
        );
    }
}
