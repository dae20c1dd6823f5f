//! The periods that the proxy has reported recently. Controllers hold statistics only in memory, so
//! each new one receives a copy. Pure: time is an argument.

use prost::Message;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;
use xds_api::maille::v1::{ObservedFlow, ResentPeriod, TrafficPeriod, TrafficStats};
use xds_api::traffic::{MAX_HOLDERS, MAX_RESENT_PERIODS, WINDOW_SECONDS};

const RETENTION: Duration = Duration::from_secs(*WINDOW_SECONDS.end() as u64);
/// Beyond this size, old periods are merged into longer ones.
const MAX_BYTES: usize = 256 << 10;
/// With this few periods, the oldest is dropped instead, because windows would become too inexact.
const MIN_MERGED_PERIODS: usize = 4;
/// Half of what a controller accepts in one period.
const MAX_MERGED_FLOWS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ReportHistory {
    /// Oldest first.
    periods: VecDeque<SentPeriod>,
    /// The number of reports that have had counts.
    reports: u64,
}

#[derive(Debug)]
struct SentPeriod {
    ended: Instant,
    length: Duration,
    /// The tables that have stored it.
    holders: Vec<u64>,
    /// The sequence number of its report on the current stream, until that is acknowledged.
    pending: Option<u64>,
    /// A `TrafficPeriod`, which takes several times the memory when it is decoded.
    encoded: Box<[u8]>,
}

impl ReportHistory {
    /// Returns the sequence number of the last report with counts.
    pub(super) fn sequence(&self) -> u64 {
        self.reports + 1
    }

    /// Records that `table` has stored the current stream's reports up to `sequence`.
    pub(super) fn acknowledge(&mut self, table: u64, sequence: u64) {
        for period in &mut self.periods {
            if period.pending.take_if(|it| *it <= sequence).is_some() {
                period.holders.push(table);
            }
        }
    }

    /// Adds a period that ended now, and that the next report carries.
    pub(super) fn push(&mut self, period: &TrafficPeriod, now: Instant) {
        self.periods.retain(|period| period.is_worth_keeping(now));
        let mut flows = period.flows.clone();
        flows.retain_mut(|flow| {
            let stats = flow.stats.get_or_insert_default();
            stats.take_gauges();
            *stats != TrafficStats::default()
        });
        if flows.is_empty() {
            return;
        }
        let length = Duration::from_millis(period.duration_millis);
        self.reports += 1;
        self.periods.push_back(SentPeriod {
            ended: now,
            length,
            holders: Vec::new(),
            pending: Some(self.sequence()),
            encoded: encode(flows, length),
        });
        while self.periods.len() > MAX_RESENT_PERIODS || self.bytes() > MAX_BYTES {
            if self.merge_shortest(now).is_none() {
                self.periods.pop_front();
            }
        }
    }

    /// Starts a stream to `table`. Returns the periods that it lacks, for the next report.
    pub(super) fn resend(&mut self, table: u64, now: Instant) -> Vec<ResentPeriod> {
        self.periods.retain(|period| period.is_worth_keeping(now));
        self.reports += 1;
        let sequence = self.sequence();
        let copy = |period: &mut SentPeriod| {
            period.pending = (!period.holders.contains(&table)).then_some(sequence);
            period.pending.map(|_| ResentPeriod {
                period: Some(period.decode()),
                age_millis: millis(now - period.ended),
                holders: period.holders.clone(),
            })
        };
        self.periods.iter_mut().filter_map(copy).collect()
    }

    fn bytes(&self) -> usize {
        self.periods.iter().map(|period| period.encoded.len()).sum()
    }

    /// Merges the two neighbours that are shortest for their age, if any can be merged.
    fn merge_shortest(&mut self, now: Instant) -> Option<()> {
        let periods = &self.periods;
        let span = |index: usize| {
            periods[index].ended - periods[index - 1].ended + periods[index - 1].length
        };
        let length_by_age = |index: &usize| {
            let age = now - periods[*index].ended + Duration::from_secs(1);
            span(*index).as_micros() / age.as_millis()
        };
        let index = (1..periods.len())
            .filter(|index| periods[index - 1].has_same_recipients(&periods[*index]))
            .min_by_key(length_by_age)
            .filter(|_| periods.len() > MIN_MERGED_PERIODS)?;
        let mut sums: HashMap<ObservedFlow, TrafficStats> = HashMap::new();
        for mut flow in [index - 1, index]
            .into_iter()
            .flat_map(|it| periods[it].decode().flows)
        {
            let stats = flow.stats.take().unwrap_or_default();
            sums.entry(flow).or_default().merge(&stats);
        }
        if sums.len() > MAX_MERGED_FLOWS {
            return None;
        }
        let with_stats = |(flow, stats)| ObservedFlow {
            stats: Some(stats),
            ..flow
        };
        let (flows, length) = (sums.into_iter().map(with_stats).collect(), span(index));
        let later = self.periods.remove(index)?;
        self.periods[index - 1] = SentPeriod {
            length,
            encoded: encode(flows, length),
            ..later
        };
        Some(())
    }
}

impl SentPeriod {
    fn has_same_recipients(&self, other: &Self) -> bool {
        self.holders == other.holders && self.pending.is_some() == other.pending.is_some()
    }

    fn decode(&self) -> TrafficPeriod {
        TrafficPeriod::decode(&*self.encoded).expect("the period encoded these bytes")
    }

    fn is_worth_keeping(&self, now: Instant) -> bool {
        now - self.ended < RETENTION && self.holders.len() <= MAX_HOLDERS
    }
}

fn encode(flows: Vec<ObservedFlow>, length: Duration) -> Box<[u8]> {
    let duration_millis = millis(length);
    let period = TrafficPeriod {
        duration_millis,
        flows,
    };
    period.encode_to_vec().into()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::Flow;

    use super::*;

    /// Reports one request of each of `flows` flows every second. Returns the time at the end.
    fn report(
        history: &mut ReportHistory,
        table: u64,
        flows: u32,
        start: Instant,
        seconds: u64,
    ) -> Instant {
        let flow = |port| ObservedFlow {
            flow: Some(Flow {
                port,
                operation: "x".repeat(200),
                ..Flow::default()
            }),
            stats: Some(TrafficStats {
                requests: 1,
                in_flight: 1,
                ..TrafficStats::default()
            }),
            ..ObservedFlow::default()
        };
        let period = TrafficPeriod {
            duration_millis: 1_000,
            flows: (0..flows).map(flow).collect(),
        };
        for second in 1..=seconds {
            history.push(&period, start + Duration::from_secs(second));
            history.acknowledge(table, history.sequence());
        }
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn merging_keeps_the_counts_and_the_covered_time() {
        for flows in [1, 100] {
            let mut history = ReportHistory::default();
            let now = report(&mut history, 1, flows, Instant::now(), 200);
            assert!(history.periods.len() <= MAX_RESENT_PERIODS && history.bytes() <= MAX_BYTES);
            let (mut total, mut covered) = (TrafficStats::default(), 0);
            for period in history
                .resend(2, now)
                .into_iter()
                .filter_map(|it| it.period)
            {
                covered += period.duration_millis;
                period
                    .flows
                    .iter()
                    .flat_map(|it| &it.stats)
                    .for_each(|it| total.merge(it));
            }
            assert_eq!(
                (total.requests, total.in_flight, covered),
                (200 * u64::from(flows), 0, 200_000)
            );
        }
    }

    #[test]
    fn a_table_receives_each_period_once_with_its_earlier_holders() {
        let mut history = ReportHistory::default();
        let holders = |history: &mut ReportHistory, table, now| -> Vec<Vec<u64>> {
            let resent = history.resend(table, now).into_iter();
            history.acknowledge(table, history.sequence());
            resent.map(|it| it.holders).collect()
        };
        let now = report(&mut history, 1, 1, Instant::now(), 1);
        assert_eq!(holders(&mut history, 2, now), [[1]]);
        let now = report(&mut history, 2, 1, now, 1);
        assert_eq!(holders(&mut history, 3, now), [vec![1, 2], vec![2]]);
        assert_eq!(holders(&mut history, 1, now), [[2, 3]]);
        assert!(holders(&mut history, 2, now).is_empty());
        assert!(holders(&mut history, 4, now + RETENTION).is_empty());
    }

    #[test]
    fn only_an_acknowledgement_makes_a_table_a_holder() {
        let mut history = ReportHistory::default();
        let now = report(&mut history, 1, 1, Instant::now(), 1);
        let period = history.resend(2, now).remove(0).period.unwrap_or_default();
        history.push(&period, now);
        let resent = history.resend(3, now).into_iter();
        assert_eq!(
            Vec::from_iter(resent.map(|it| it.holders)),
            [vec![1], vec![]]
        );
    }
}
