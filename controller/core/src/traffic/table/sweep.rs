//! Expires old statistics, and keeps the table under its memory limit.
//!
//! Shares keep a table small in the usual case. They do not stop a large first report, and
//! workloads that have left never shrink. The limit holds for any input.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::MutexGuard;

use super::{
    ARCHIVE_BUDGET_BYTES, BUDGET_BYTES, MIN_SHARE_BYTES, SharedHistory, TrafficTable, Workloads,
    millis,
};
use crate::traffic::series::Fold;
use crate::traffic::slot::Millis;
use crate::traffic::workload::{RECENT, WorkloadTraffic};

/// The workloads without a stream that keep their recent history. The oldest of any further ones
/// are archived early, so that pod churn cannot fill the table.
pub(super) const MAX_DISCONNECTED: usize = 8_192;
/// The time between searches for expired data.
const SWEEP_INTERVAL: Millis = 10_000;
/// A sweep locks the whole table, so it leaves data to its workload's next report for this long.
const SWEEP_DELAY: Millis = 60_000;
/// The space below the limit for the reports that are being stored, of a few hundred KiB at most.
const HEADROOM_BYTES: usize = 2 << 20;

/// The limit on the table's memory, which follows the number of connected workloads.
#[derive(Debug, Default)]
pub(super) struct MemoryLimit {
    /// The most that were connected recently. Workloads that move to another controller leave
    /// their recent history here.
    peak: usize,
    peak_at: Millis,
}

impl MemoryLimit {
    pub(super) fn bytes(&self) -> usize {
        ARCHIVE_BUDGET_BYTES + 2 * BUDGET_BYTES.max(self.peak * MIN_SHARE_BYTES)
    }

    /// Returns the size from which the table frees memory.
    fn high_water(&self) -> usize {
        self.bytes() - HEADROOM_BYTES
    }

    /// Returns the size to which it then shrinks. The gap makes that rare, and keeps it short.
    fn low_water(&self) -> usize {
        self.high_water() - self.bytes() / 16
    }

    fn update(&mut self, connected: usize, now: Millis) {
        if connected >= self.peak || now - self.peak_at > RECENT {
            self.peak = connected;
            self.peak_at = now;
        }
    }
}

/// A way to free the memory of one workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reduction {
    MergeSlots,
    Archive,
    Fold(Fold),
    Clear,
}

const DISCONNECTED_REDUCTIONS: [Reduction; 2] = [Reduction::MergeSlots, Reduction::Archive];
/// Only a client that inflates its counts gets to the last one.
const CONNECTED_REDUCTIONS: [Reduction; 5] = [
    Reduction::MergeSlots,
    Reduction::Fold(Fold::Peer),
    Reduction::Fold(Fold::Operation),
    Reduction::Fold(Fold::Everything),
    Reduction::Clear,
];

impl TrafficTable {
    /// Locks the table, and first sweeps it if that is due or if memory is short.
    pub(super) fn swept(&self) -> MutexGuard<'_, Workloads> {
        let mut workloads = self.workloads.lock();
        let now = millis(self.started.elapsed());
        if now - workloads.last_sweep >= SWEEP_INTERVAL
            || self.bytes() > workloads.limit.high_water()
        {
            workloads.last_sweep = now;
            self.sweep(&mut workloads, now);
        }
        workloads
    }

    pub(super) fn sweep(&self, workloads: &mut Workloads, now: Millis) {
        let bytes = self.bytes();
        let high_water = workloads.limit.high_water();
        let connected = self.expire(workloads, now);
        workloads.limit.update(connected, now);
        if bytes > high_water.min(workloads.limit.high_water()) {
            self.free_memory(workloads, now);
        }
        self.evict_departed(workloads);
        self.metrics.limit_bytes.set(workloads.limit.bytes() as i64);
    }

    /// Archives old reports, and evicts older ones. Returns the number of connected workloads.
    fn expire(&self, workloads: &Workloads, now: Millis) -> usize {
        let (_, archive_share) = workloads.shares();
        let archived_until = workloads.last_surplus_report();
        let mut connected = 0;
        for history in workloads.histories.values() {
            let mut history = history.lock();
            connected += usize::from(history.is_connected());
            let last_report = history.disconnected_since();
            let is_surplus = last_report.is_some() && last_report <= archived_until;
            self.change(&mut history, |traffic| {
                if is_surplus {
                    self.archive_early(traffic, archive_share, now);
                } else {
                    traffic.expire(now - SWEEP_DELAY, archive_share);
                }
            });
        }
        connected
    }

    fn archive_early(&self, traffic: &mut WorkloadTraffic, archive_share: usize, now: Millis) {
        traffic.expire(now + RECENT, archive_share);
        self.metrics.evicted.inc();
    }

    /// Shrinks the active workloads until the table is below the low-water mark.
    /// The connected and the disconnected ones may each keep half, or all that the others leave.
    fn free_memory(&self, workloads: &Workloads, now: Millis) {
        let mut connected = Vec::new();
        let mut disconnected = Vec::new();
        for history in workloads.histories.values() {
            let traffic = history.lock();
            if traffic.is_connected() {
                connected.push(history);
            } else if traffic.is_active() {
                disconnected.push(history);
            }
        }
        connected.sort_by_cached_key(|history| Reverse(active_bytes(&history.lock())));
        disconnected.sort_by_cached_key(|history| history.lock().disconnected_since());

        let (_, archive_share) = workloads.shares();
        let reduce = |group: &[&SharedHistory], reductions: &[Reduction], budget: usize| {
            let share = budget / group.len().max(1);
            let mut total = total_bytes(group);
            for reduction in reductions {
                for history in group {
                    if total <= budget {
                        return;
                    }
                    let mut traffic = history.lock();
                    let before = active_bytes(&traffic);
                    if before > share || *reduction == Reduction::Archive {
                        self.reduce(&mut traffic, *reduction, share, archive_share, now);
                        total = (total + active_bytes(&traffic)).saturating_sub(before);
                    }
                }
            }
        };

        // Workloads that are archived now may fill the budget of the archives.
        let low_water = workloads.limit.low_water();
        let budget = low_water - ARCHIVE_BUDGET_BYTES;
        let connected_bytes = total_bytes(&connected);
        let left_by_connected = budget - connected_bytes.min(budget / 2);
        reduce(&disconnected, &DISCONNECTED_REDUCTIONS, left_by_connected);

        // Archives beyond their budget are about to be evicted.
        let others = self.bytes().saturating_sub(connected_bytes);
        let others = others.min(total_bytes(&disconnected) + ARCHIVE_BUDGET_BYTES);
        let left_by_others = low_water.saturating_sub(others);
        reduce(&connected, &CONNECTED_REDUCTIONS, left_by_others);
    }

    fn reduce(
        &self,
        traffic: &mut WorkloadTraffic,
        reduction: Reduction,
        share: usize,
        archive_share: usize,
        now: Millis,
    ) {
        self.change(traffic, |traffic| match reduction {
            Reduction::MergeSlots => traffic.shrink(share, now),
            Reduction::Archive => self.archive_early(traffic, archive_share, now),
            Reduction::Fold(step) => {
                self.metrics.folded.inc_by(traffic.fold(step, now));
            }
            Reduction::Clear => {
                traffic.clear();
                self.metrics.evicted.inc();
            }
        });
    }

    /// Removes the workloads without data, and the oldest archives while those exceed their budget.
    fn evict_departed(&self, workloads: &mut Workloads) {
        let mut departed = Vec::new();
        for (name, history) in &workloads.histories {
            let traffic = history.lock();
            if !traffic.is_active() {
                departed.push((Reverse(traffic.last_archived()), name.clone()));
            }
        }
        departed.sort_unstable();
        let is_full = || self.archive_bytes.load(Relaxed) > ARCHIVE_BUDGET_BYTES as i64;
        while let Some((Reverse(last), name)) =
            departed.pop_if(|(last, _)| last.0.is_none() || is_full())
        {
            if let Some(history) = workloads.histories.remove(&name) {
                self.change(&mut history.lock(), |traffic| {
                    *traffic = WorkloadTraffic::default();
                });
            }
            if last.is_some() {
                self.metrics.evicted.inc();
            }
        }
        workloads.departed = departed.len();
    }
}

impl Workloads {
    /// Returns the time of the newest last report among the workloads beyond [`MAX_DISCONNECTED`].
    fn last_surplus_report(&self) -> Option<Millis> {
        let histories = self.histories.values();
        let mut times = Vec::from_iter(histories.filter_map(|it| it.lock().disconnected_since()));
        let surplus = times.len().checked_sub(MAX_DISCONNECTED + 1)?;
        Some(*times.select_nth_unstable(surplus).1)
    }
}

/// Returns the memory of a workload, unless the budget of the archives limits all of it.
fn active_bytes(traffic: &WorkloadTraffic) -> usize {
    if traffic.is_active() {
        traffic.bytes().total()
    } else {
        0
    }
}

fn total_bytes(group: &[&SharedHistory]) -> usize {
    let sizes = group.iter().map(|history| active_bytes(&history.lock()));
    sizes.sum()
}
