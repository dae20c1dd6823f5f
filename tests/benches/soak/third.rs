//! The figures of each third of the run, and the bounds that they must meet.

use crate::applies::OBJECTS;
use crate::disturbances::{BACKUP_ROUNDS, CYCLE_ROUNDS};
use crate::events::{check_events, print_events};
use crate::limits::{MAX_CACHED_RESPONSES, check_limits};
use crate::monitor::Period;
use crate::sizing::heap_bound;
use crate::usage::UsageLog;
use crate::verdicts::{Mebibytes, Verdicts};

const HEAP_TOLERANCE_PERCENT: f64 = 2.0;
const LOG_SEGMENT_BYTES: u64 = 16 << 20;
/// The room for one object in a response.
const OUTCOME_BYTES: u64 = 64;
/// The gauges of the heap's largest parts.
const HEAP_PARTS: [&str; 3] = [
    "response_cache_bytes",
    "traffic_bytes",
    "issuance_live_bytes",
];

pub(crate) struct Third {
    pub(crate) name: &'static str,
    pub(crate) cycles: u64,
    pub(crate) survivor: Period,
    pub(crate) usage: UsageLog,
}

impl Third {
    pub(crate) fn print(&self) -> anyhow::Result<()> {
        print_events(&self.survivor)?;
        let Period { peaks, sled, .. } = self.survivor;
        println!("  peak live heap: {}", Mebibytes(peaks.heap));
        for name in HEAP_PARTS {
            let bytes = self.survivor.metrics.get(name)?;
            println!("    {name} at the end: {}", Mebibytes(bytes));
        }
        println!("  peak disk use: {}", Mebibytes(peaks.disk));
        println!("    tables at the end: {}", Mebibytes(sled.bytes));
        println!("  peak size of the backups: {}", Mebibytes(peaks.backups));
        Ok(())
    }
}

pub(crate) fn check(thirds: &[Third; 3], verdicts: &mut Verdicts) -> anyhow::Result<()> {
    let [first, second, last] = thirds;
    let saved_backups = first.cycles * CYCLE_ROUNDS / BACKUP_ROUNDS;
    check_limits(&first.survivor, saved_backups, verdicts)?;
    for third in thirds {
        check_events(third.name, third.cycles, &third.survivor, verdicts)?;
    }
    check_peaks(&second.survivor, &last.survivor, verdicts);
    check_sizing(thirds, verdicts)?;
    last.usage.check_growth(&second.usage, verdicts);
    Ok(())
}

fn check_peaks(second: &Period, last: &Period, verdicts: &mut Verdicts) {
    let percent = 100.0 * (last.peaks.heap as f64 / second.peaks.heap as f64 - 1.0);
    let [before, after] = [second, last].map(|period| Mebibytes(period.peaks.heap));
    verdicts.add(
        percent.abs() <= HEAP_TOLERANCE_PERCENT,
        format_args!("peak live heap: {before}, then {after} ({percent:+.1}%)"),
    );
    for (what, before, after) in [
        ("disk use", second.peaks.disk, last.peaks.disk),
        (
            "size of the backups",
            second.peaks.backups,
            last.peaks.backups,
        ),
    ] {
        verdicts.add(
            before.abs_diff(after) <= LOG_SEGMENT_BYTES,
            format_args!(
                "peak {what}: {}, then {}",
                Mebibytes(before),
                Mebibytes(after)
            ),
        );
    }
}

/// Checks the heap against the sizing table, and that this bound is tight enough to notice a leak.
fn check_sizing(thirds: &[Third; 3], verdicts: &mut Verdicts) -> anyhow::Result<()> {
    let [.., last] = thirds;
    let bound = heap_bound(&last.survivor.metrics)?;
    let peaks = thirds.iter().map(|third| third.survivor.peaks.heap);
    let peak = peaks.max().unwrap_or_default();
    verdicts.add(
        peak < bound,
        format_args!(
            "the heap reached {}, and the sizing table allows {}",
            Mebibytes(peak),
            Mebibytes(bound)
        ),
    );
    let leaky = peak + MAX_CACHED_RESPONSES * OBJECTS * OUTCOME_BYTES;
    verdicts.add(
        leaky > bound,
        format_args!(
            "with room for unchanged objects in cached responses, it would reach {}",
            Mebibytes(leaky)
        ),
    );
    Ok(())
}
