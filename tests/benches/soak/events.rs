//! The events of a third as the survivor has counted them, which shows that they reached it.

use crate::disturbances::{CYCLE_ROUNDS, ROUND_APPLIES};
use crate::monitor::Period;
use crate::pods::{JOBS, REPLACED_SUBSCRIBERS};
use crate::verdicts::Verdicts;

struct EventCounter {
    description: &'static str,
    metric: &'static str,
    /// The events that a cycle causes. The mesh adds some of its own, such as renewals.
    scheduled: u64,
}

const COUNTERS: [EventCounter; 4] = [
    EventCounter {
        description: "certificates, mostly of replaced pods",
        metric: "certificates_issued_total",
        scheduled: CYCLE_ROUNDS * (JOBS + REPLACED_SUBSCRIBERS) as u64,
    },
    EventCounter {
        description: "load reports",
        metric: "load_reports_total",
        // The request that opens a stream counts too.
        scheduled: CYCLE_ROUNDS * 2 * JOBS as u64,
    },
    EventCounter {
        description: "log entries, mostly applies by new clients",
        metric: "raft_applied",
        scheduled: CYCLE_ROUNDS * ROUND_APPLIES,
    },
    EventCounter {
        description: "changes of leader",
        metric: "raft_term",
        scheduled: 2,
    },
];

pub(crate) fn print_events(period: &Period) -> anyhow::Result<()> {
    for counter in &COUNTERS {
        let count = period.increase(counter.metric)?;
        println!("  {count:6} {}", counter.description);
    }
    Ok(())
}

/// Checks that a third has had the events of its cycles. All thirds have the same schedule.
pub(crate) fn check_events(
    name: &str,
    cycles: u64,
    period: &Period,
    verdicts: &mut Verdicts,
) -> anyhow::Result<()> {
    for counter in &COUNTERS {
        let count = period.increase(counter.metric)?;
        let what = format_args!("{} in the {name} third", counter.description);
        verdicts.add_count(count, cycles * counter.scheduled, what);
    }
    Ok(())
}
