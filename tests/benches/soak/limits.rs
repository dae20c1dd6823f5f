//! The limits that the first third must reach. Below them, growth proves nothing.

use crate::monitor::Period;
use crate::verdicts::Verdicts;

pub(crate) const MAX_CACHED_RESPONSES: u64 = 10_000;
/// The statistics free memory a little below their limit.
const FULL_STATISTICS_PERCENT: u64 = 90;
/// The default of `maille snapshot backup --keep`.
const RETAINED_BACKUPS: u64 = 7;
const MIN_COMPACTIONS: u64 = 3;
/// The counters that rise only at a limit.
const LIMIT_COUNTERS: [(&str, &str); 3] = [
    ("response_cache_trimmed_total", "cached responses trimmed"),
    (
        "traffic_workloads_evicted_total",
        "statistics of workloads evicted",
    ),
    ("load_lines_left_out_total", "lines of load reports dropped"),
];

/// Checks the first third, in which some backups were saved.
pub(crate) fn check_limits(
    period: &Period,
    saved_backups: u64,
    verdicts: &mut Verdicts,
) -> anyhow::Result<()> {
    let metrics = &period.metrics;
    let mut require = |count: u64, least: u64, what: &str| {
        verdicts.add_count(count, least, format_args!("{what} in the first third"));
    };
    let clients = metrics.get("response_cache_clients")?;
    require(clients, MAX_CACHED_RESPONSES, "responses cached");
    for (counter, what) in LIMIT_COUNTERS {
        require(metrics.get(counter)?, 1, what);
    }
    let percent = 100 * period.peaks.statistics / metrics.get("traffic_limit_bytes")?;
    require(
        percent,
        FULL_STATISTICS_PERCENT,
        "percent of the statistics' limit used",
    );

    let issued = metrics.get("certificates_issued_total")?;
    let pruned = issued.saturating_sub(metrics.get("issuance_archive_records")?);
    // The newest records reach the archive a moment late, so a small difference proves nothing.
    require(pruned, issued / 3, "issuance records pruned");

    let compactions = period.log_compactions;
    require(compactions, MIN_COMPACTIONS, "compactions of the Raft log");
    // The first pass over the file only fills it.
    let turnovers = (period.sled.written / period.sled.bytes).saturating_sub(1);
    require(turnovers, MIN_COMPACTIONS, "compactions of sled");

    let retained = period.retained_backups;
    verdicts.add(
        retained == RETAINED_BACKUPS && saved_backups > retained,
        format_args!("{retained} of the first third's {saved_backups} backups are retained"),
    );
    Ok(())
}
