//! What a controller that is cut off learns from its clients. Whether others know more it cannot ask them; but a client that is sent away and finds a better one
//! stays there, and one that finds none comes back. So a few go first, and the rest follows or stays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Looks at first, while clients of controllers that are gone may tell that there is no other.
const OBSERVE_TICKS: u32 = 10;
/// Streams that go first.
const PROBE_STREAMS: usize = 3;
/// Looks after that: a client tries the others for some seconds each.
const PROBE_TICKS: u32 = 30;
/// So many clients that come back are no accident: one may know no other controller.
const RETURN_THRESHOLD: usize = 2;
/// What a client asks for within this is one try: some have a stream for each type.
const ATTEMPT_WINDOW: Duration = Duration::from_secs(5);
/// Who has come back counts for so long: nobody is sent away again and again.
const RETURN_TTL: Duration = Duration::from_secs(300);

/// A controller's time without the others.
#[derive(Debug, Default)]
pub(super) struct PartitionState {
    /// Looks in a row at which nobody had come back.
    ticks: u32,
    /// Who has asked for a stream meanwhile, by node.
    attempts: BTreeMap<String, AttemptTimes>,
}

/// When a client has asked.
#[derive(Debug)]
struct AttemptTimes {
    first: Instant,
    last: Instant,
}

impl PartitionState {
    /// Notes that a client asks for a stream.
    pub(super) fn record_attempt(&mut self, node: String, now: Instant) {
        let new = AttemptTimes {
            first: now,
            last: now,
        };
        self.attempts.entry(node).or_insert(new).last = now;
    }

    /// How many streams are to go now, where it may be `pace` at once. Asked once a second.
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

    /// Whether clients that went have stayed away.
    pub(super) fn peers_are_healthier(&self) -> bool {
        self.ticks > OBSERVE_TICKS + PROBE_TICKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MAX_COUNT: usize = 20;

    /// So many seconds, in each of which these clients ask. Answers how many streams went.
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
        // One that knows no other controller holds nobody.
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
        // The others are there again, and this one is still cut off.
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
