//! The histories of all workloads that report to this controller, within a memory budget.
//!
//! Each history has its own lock, so a long query delays a report by microseconds.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1::{Party, TrafficStats};

use super::history::History;
use super::series::Series;
use super::slot::Millis;
use crate::model::Name;
use crate::telemetry::Metrics;

/// Beyond this size, each history is limited to an equal share of it. Those below their share may
/// still grow, so the table stays under twice the budget.
const BUDGET_BYTES: usize = 28 << 20;
/// Includes workloads that have gone within the retention period. The load table has the same
/// limit.
const MAX_WORKLOADS: usize = 16_384;
/// A proxy counts through an outage of the control plane, and then reports one long period.
const MAX_PERIOD: Millis = 7 * 24 * 3_600_000;
/// The time between searches for expired data.
const SWEEP_INTERVAL: Millis = 10_000;

#[derive(Debug)]
pub(super) struct TrafficTable {
    workloads: Mutex<Workloads>,
    started: Instant,
    interval: Duration,
    bytes: Gauge,
    folded: Counter,
}

#[derive(Debug, Default)]
struct Workloads {
    histories: HashMap<Name, Arc<Mutex<History>>>,
    last_sweep: Millis,
}

/// The times that a query needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: Millis,
    /// The same instant, in Unix milliseconds.
    pub(super) unix_now: i64,
    /// The reporting interval.
    pub(super) interval: Millis,
}

impl TrafficTable {
    pub(super) fn new(interval: Duration, metrics: &Metrics) -> Self {
        let (bytes, folded) = (Gauge::default(), Counter::default());
        metrics.register(|registry| {
            let help = "Estimated memory of the traffic statistics";
            registry.register("traffic_bytes", help, bytes.clone());
            let help = "Reported flows that were merged with others because of a limit";
            registry.register("traffic_flows_folded", help, folded.clone());
        });
        Self {
            workloads: Mutex::default(),
            started: Instant::now(),
            interval,
            bytes,
            folded,
        }
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    pub(super) fn clock(&self) -> Clock {
        Clock {
            now: millis(self.started.elapsed()),
            unix_now: millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()),
            interval: millis(self.interval),
        }
    }

    pub(super) fn open(self: &Arc<Self>, workload: &Name) -> Result<Reporter, Status> {
        let histories = &mut self.swept().histories;
        if histories.len() >= MAX_WORKLOADS && !histories.contains_key(workload) {
            return Err(Status::resource_exhausted(format!(
                "this controller has reached the limit of {MAX_WORKLOADS} reporting workloads; connect to another controller"
            )));
        }
        let history = histories.entry(workload.clone()).or_default().clone();
        lock(&history).streams += 1;
        Ok(Reporter {
            table: self.clone(),
            history,
        })
    }

    pub(super) fn for_each(&self, mut read: impl FnMut(&History)) {
        let histories: Vec<_> = self.swept().histories.values().cloned().collect();
        for history in histories {
            read(&lock(&history));
        }
    }

    /// Locks the table, and first evicts expired data if that is due.
    fn swept(&self) -> MutexGuard<'_, Workloads> {
        let (mut workloads, now) = (lock(&self.workloads), millis(self.started.elapsed()));
        if now - workloads.last_sweep >= SWEEP_INTERVAL {
            workloads.last_sweep = now;
            workloads.histories.retain(|_, history| {
                let mut history = lock(history);
                self.change(&mut history, |history| history.expire(now));
                !history.is_unused()
            });
        }
        workloads
    }

    /// Changes a history, and accounts for its memory.
    fn change(&self, history: &mut History, change: impl FnOnce(&mut History)) {
        let before = history.bytes();
        change(history);
        self.bytes.inc_by(history.bytes() as i64 - before as i64);
    }
}

/// One stream's access to its workload's history. The workload counts as connected until this is
/// dropped.
#[derive(Debug)]
pub(crate) struct Reporter {
    table: Arc<TrafficTable>,
    history: Arc<Mutex<History>>,
}

impl Reporter {
    /// Stores the counts of the workload `party` for a period that has just ended.
    pub(crate) fn record(
        &self,
        party: Party,
        period: Duration,
        flows: Vec<(Series, TrafficStats)>,
    ) {
        let table = &self.table;
        let share = BUDGET_BYTES / table.swept().histories.len().max(1);
        let is_full = table.bytes.get() > BUDGET_BYTES as i64;
        let mut history = lock(&self.history);
        let now = millis(table.started.elapsed());
        table.change(&mut history, |history| {
            // A deleted pod's last report must not erase its owner.
            if party.mesh != 0 || history.party.mesh == 0 {
                history.party = party;
            }
            if is_full {
                history.shrink(share, now);
            }
            let has_capacity = !is_full || history.bytes() <= share;
            let start = now - millis(period).min(MAX_PERIOD);
            table
                .folded
                .inc_by(history.record(flows, (start, now), has_capacity));
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        lock(&self.history).streams -= 1;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}
