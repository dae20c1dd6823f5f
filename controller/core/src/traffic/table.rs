//! The histories of all workloads that report to this controller, within a memory budget.
//!
//! Each history has its own lock, so a long query delays a report by microseconds.

mod metrics;
mod sweep;

pub(super) use metrics::TableMetrics;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1::Party;

use super::history::Flows;
use super::slot::Millis;
use super::workload::WorkloadTraffic;
use crate::util::clock;
use controller_model::Name;
use controller_model::heap::{allocated, arc_bytes, tree_entry_bytes};
use sweep::MemoryLimit;

/// Beyond this size, each recent history is limited to an equal share of it. Those below their
/// share may still grow, so [`MemoryLimit`] allows twice as much.
const BUDGET_BYTES: usize = 19 << 20;
/// Each archive is limited to an equal share of this size. If they cannot shrink that far, those of
/// departed workloads are evicted.
const ARCHIVE_BUDGET_BYTES: usize = 9 << 20;
/// An archive of this size has a few hundred slots, which is enough for any chart.
const MAX_ARCHIVE_BYTES: usize = 256 << 10;
/// The share of a workload that the mesh knows, however many there are. It fits about 30 flows.
const MIN_SHARE_BYTES: usize = 16 << 10;
/// Half of a mesh of 100,000 pods, with a margin. The load table has the same limit.
const MAX_WORKLOADS: usize = 65_536;
/// A proxy counts through an outage of the control plane, and then reports one long period.
const MAX_PERIOD: Millis = 7 * 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct TrafficTable {
    /// Random, and never 0.
    id: u64,
    workloads: Mutex<Workloads>,
    started: Instant,
    interval: Duration,
    /// The memory of this table. The gauges also count an earlier one that is still in use.
    recent_bytes: AtomicI64,
    archive_bytes: AtomicI64,
    metrics: TableMetrics,
}

type SharedHistory = Arc<Mutex<WorkloadTraffic>>;

#[derive(Debug, Default)]
struct Workloads {
    /// A tree, because a hash table would keep the memory of its largest size.
    histories: BTreeMap<Name, SharedHistory>,
    /// The number of those that had only an archive at the last sweep.
    departed: usize,
    last_sweep: Millis,
    limit: MemoryLimit,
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
    pub(super) fn new(interval: Duration, metrics: TableMetrics) -> Arc<Self> {
        metrics
            .limit_bytes
            .set(MemoryLimit::default().bytes() as i64);
        Arc::new(Self {
            id: rand::random_range(1..=u64::MAX),
            recent_bytes: AtomicI64::new(0),
            archive_bytes: AtomicI64::new(0),
            workloads: Mutex::default(),
            started: Instant::now(),
            interval,
            metrics,
        })
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    pub(super) fn clock(&self) -> Clock {
        Clock {
            now: millis(self.started.elapsed()),
            unix_now: clock::now_millis().cast_signed(),
            interval: millis(self.interval),
        }
    }

    pub(super) fn open(self: &Arc<Self>, workload: &Name) -> Result<Reporter, Status> {
        let Workloads {
            histories,
            departed,
            ..
        } = &mut *self.swept();
        let is_new = !histories.contains_key(workload);
        if is_new && histories.len() - *departed >= MAX_WORKLOADS {
            return Err(Status::resource_exhausted(format!(
                "this controller has reached the limit of {MAX_WORKLOADS} reporting workloads; connect to another controller"
            )));
        }
        let history = histories.entry(workload.clone()).or_default().clone();
        self.change(&mut history.lock(), |traffic| {
            if is_new {
                *traffic = WorkloadTraffic::new(entry_bytes(workload));
            }
            traffic.own.recent.streams += 1;
        });
        Ok(Reporter {
            table: self.clone(),
            history,
        })
    }

    pub(super) fn for_each(&self, mut read: impl FnMut(&WorkloadTraffic)) {
        let histories: Vec<_> = self.swept().histories.values().cloned().collect();
        for history in histories {
            read(&history.lock());
        }
    }

    /// Changes a history, and accounts for its memory.
    fn change(&self, history: &mut WorkloadTraffic, change: impl FnOnce(&mut WorkloadTraffic)) {
        let before = history.bytes();
        change(history);
        let after = history.bytes();
        self.add_bytes(
            after.recent as i64 - before.recent as i64,
            after.archive as i64 - before.archive as i64,
        );
    }

    fn add_bytes(&self, recent: i64, archive: i64) {
        self.recent_bytes.fetch_add(recent, Relaxed);
        self.archive_bytes.fetch_add(archive, Relaxed);
        self.metrics.bytes.inc_by(recent + archive);
        self.metrics.archive_bytes.inc_by(archive);
    }

    /// Returns the memory in use.
    fn bytes(&self) -> usize {
        let bytes = self.recent_bytes.load(Relaxed) + self.archive_bytes.load(Relaxed);
        usize::try_from(bytes).unwrap_or(0)
    }

    fn is_full(&self) -> bool {
        self.recent_bytes.load(Relaxed) > BUDGET_BYTES as i64
    }
}

impl Drop for TrafficTable {
    fn drop(&mut self) {
        self.add_bytes(
            -self.recent_bytes.load(Relaxed),
            -self.archive_bytes.load(Relaxed),
        );
    }
}

/// Returns the memory of a workload that has not reported yet.
fn entry_bytes(workload: &Name) -> usize {
    let name = allocated(workload.namespace.len()) + allocated(workload.name.len());
    name + tree_entry_bytes::<(Name, SharedHistory)>() + arc_bytes::<Mutex<WorkloadTraffic>>()
}

impl Workloads {
    /// Returns the size of one workload's recent history in a full table, and that of its archive.
    fn shares(&self) -> (usize, usize) {
        let count = self.histories.len();
        let archive = ARCHIVE_BUDGET_BYTES / count.max(1);
        (
            BUDGET_BYTES / (count - self.departed).max(1),
            archive.min(MAX_ARCHIVE_BYTES),
        )
    }
}

/// One stream's access to its workload's history. The workload counts as connected until this is
/// dropped.
#[derive(Debug)]
pub struct Reporter {
    table: Arc<TrafficTable>,
    history: SharedHistory,
}

impl Reporter {
    /// Returns the ID by which a proxy knows that this controller has received a period.
    pub fn table_id(&self) -> u64 {
        self.table.id
    }

    /// Stores the counts of the workload `party` for a period that has just ended.
    pub fn record(&self, party: Party, period: Duration, flows: Flows) {
        self.store(party, None, (period, Duration::ZERO), flows);
    }

    /// Stores a copy of a period that ended `age` ago, and that the tables `holders` have received.
    pub fn record_copy(
        &self,
        party: Party,
        holders: Vec<u64>,
        (period, age): (Duration, Duration),
        flows: Flows,
    ) {
        self.store(party, Some(holders), (period, age), flows);
    }

    fn store(
        &self,
        party: Party,
        holders: Option<Vec<u64>>,
        (period, age): (Duration, Duration),
        flows: Flows,
    ) {
        let table = &self.table;
        let ((share, archive_share), is_full) = (table.swept().shares(), table.is_full());
        // A client chooses its own name, so only the mesh's workloads may add to the budget.
        let share = if party.mesh == 0 {
            share
        } else {
            share.max(MIN_SHARE_BYTES)
        };
        let mut history = self.history.lock();
        let now = millis(table.started.elapsed());
        table.change(&mut history, |history| {
            history.expire(now, archive_share);
            let is_folded = history.is_folded(now);
            let error_runs = history.error_runs();
            // A copy is rarely read, so it gets less.
            let (tiers, share) = match holders {
                Some(holders) => (history.copy_of(holders), share / 2),
                None => (&mut history.own, share),
            };
            tiers.set_party(party);
            if is_full {
                tiers.recent.shrink(share, now);
            }
            let has_capacity = !is_folded && (!is_full || tiers.recent.bytes() <= share);
            let end = now - millis(age).min(MAX_PERIOD);
            let start = end - millis(period).min(MAX_PERIOD);
            let folded = tiers.recent.record(flows, (start, end), has_capacity);
            table.metrics.folded.inc_by(folded);
            let interval = millis(table.interval);
            tiers.recent.date_error_runs(start, interval, &error_runs);
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let close = |traffic: &mut WorkloadTraffic| traffic.own.recent.streams -= 1;
        self.table.change(&mut self.history.lock(), close);
    }
}

fn millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use xds_api::maille::v1::{Direction, Flow, Mesh, TrafficStats};

    use super::sweep::MAX_DISCONNECTED;
    use super::*;
    use crate::traffic::Series;

    const INTERVAL: Duration = Duration::from_secs(10);

    fn open(table: &Arc<TrafficTable>, number: usize) -> Reporter {
        table
            .open(&Name::new("shop", format!("web-{number}")))
            .unwrap()
    }

    /// Reports one request to each of the ports.
    fn report(reporter: &Reporter, mesh: Mesh, ports: std::ops::Range<u32>) {
        let flows = ports.map(|port| {
            let flow = Flow {
                port,
                operation: "GET /items".repeat(10),
                ..Flow::default()
            };
            let stats = TrafficStats {
                requests: 1,
                ..TrafficStats::default()
            };
            (Series::native(Direction::Outbound, flow, false), stats)
        });
        let party = Party {
            mesh: mesh.into(),
            ..Party::default()
        };
        reporter.record(party, INTERVAL, flows.collect());
    }

    #[test]
    fn replaced_pods_do_not_fill_the_table() {
        let table = TrafficTable::new(INTERVAL, TableMetrics::default());
        let connected = open(&table, usize::MAX);
        report(&connected, Mesh::Native, 1..2);
        (0..2 * MAX_DISCONNECTED).for_each(|it| report(&open(&table, it), Mesh::Native, 1..2));
        let workloads = &mut table.workloads.lock();
        table.sweep(workloads, table.clock().now);
        let recent = workloads.histories.len() - workloads.departed;
        assert!((2..=MAX_DISCONNECTED + 1).contains(&recent), "{recent}");
        assert_eq!(connected.history.lock().own.recent.slots().count(), 1);
    }

    #[test]
    fn pods_of_a_large_mesh_keep_their_flows_apart() {
        let table = TrafficTable::new(INTERVAL, TableMetrics::default());
        let reporters = Vec::from_iter((0..8_000).map(|number| open(&table, number)));
        reporters
            .iter()
            .for_each(|it| report(it, Mesh::Native, 0..15));
        assert!(table.is_full());
        report(&reporters[0], Mesh::Native, 15..20);
        assert_eq!(table.metrics.folded.get(), 0);
        report(&reporters[1], Mesh::None, 15..20);
        assert_eq!(table.metrics.folded.get(), 5);
    }

    #[test]
    fn errors_keep_their_start_when_a_proxy_changes_its_controller() {
        let table = TrafficTable::new(INTERVAL, TableMetrics::default());
        let reporter = open(&table, 1);
        let failure = || {
            let series = Series::native(Direction::Outbound, Flow::default(), false);
            let stats = TrafficStats {
                failed: 1,
                ..TrafficStats::default()
            };
            vec![(series, stats)]
        };
        // The proxy has merged its oldest periods, and has used two other controllers.
        for (holders, length, age) in [(vec![1, 2], 40, 120), (vec![2], 110, 10)] {
            let period = (Duration::from_secs(length), Duration::from_secs(age));
            reporter.record_copy(Party::default(), holders, period, failure());
        }
        reporter.record(Party::default(), INTERVAL, failure());
        let history = reporter.history.lock();
        let (_, _, since) = history.own.recent.series().next().unwrap();
        let age_seconds = (table.clock().now - since.unwrap()) / 1_000;
        assert!((130..140).contains(&age_seconds), "{age_seconds}");
    }

    /// Returns the number of requests in the recent histories.
    fn recent_requests(table: &TrafficTable) -> u64 {
        let mut requests = 0;
        table.for_each(|traffic| {
            let samples = traffic.own.recent.slots().flat_map(|slot| slot.samples());
            requests += samples.map(|(_, stats)| stats.requests).sum::<u64>();
        });
        requests
    }

    #[test]
    fn at_the_memory_limit_connected_workloads_lose_details_but_no_counts() {
        let table = TrafficTable::new(INTERVAL, TableMetrics::default());
        let reporters = Vec::from_iter((0..1_100).map(|number| open(&table, number)));
        for reporter in &reporters {
            report(reporter, Mesh::Native, 0..200);
            assert!(table.metrics.bytes.get() <= table.metrics.limit_bytes.get());
        }
        let is_folded = |reporter: &&Reporter| reporter.history.lock().is_folded(0);
        let folded = reporters.iter().filter(is_folded).count();
        assert!((1..550).contains(&folded), "{folded}");
        assert_eq!(recent_requests(&table), 1_100 * 200);
    }
}
