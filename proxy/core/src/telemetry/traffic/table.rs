//! The counts of each flow since the last report. A full table merges flows, so totals stay exact.

use super::flow::FlowKey;
use super::open::OpenTraffic;
use crate::telemetry::metrics::{Direction, ServiceActivity};
use crate::telemetry::record::{InFlight, Outcome, Record, RecordKind};
use hashbrown::hash_map::{EntryRef, HashMap};
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use xds_api::maille::v1::TrafficStats;

/// Beyond this many flows, new ones lose their path and plaintext address, so that a scan cannot
/// hide which meshed peers there are.
pub(super) const MAX_DETAILED_FLOWS: usize = 512;
/// Failing flows keep their details until this many, because they are what a user looks for.
const MAX_FAILING_FLOWS: usize = 768;
/// Beyond this many, new flows lose all names. The table then holds about half a megabyte.
pub(super) const MAX_NAMED_FLOWS: usize = 1_024;
/// Beyond this many services, new ones share the label `other`. The metrics fold at 1,000.
const MAX_SERVICES: usize = 900;

/// Every request hashes its key, so the hash function is a fast one. The limits above bound the
/// cost of collisions.
#[derive(Debug, Default)]
pub(super) struct FlowTable {
    flows: HashMap<FlowKey, FlowCounts, foldhash::fast::RandomState>,
    /// The body bytes of earlier periods, for the metrics.
    totals: ServiceTotals,
}

/// Counts by direction and `service` label.
type ServiceTotals = HashMap<(Direction, Arc<str>), TrafficStats, foldhash::fast::RandomState>;

#[derive(Debug, Default)]
struct FlowCounts {
    stats: TrafficStats,
    open: Option<OpenTraffic>,
    ejected_until: Weak<Instant>,
}

impl FlowTable {
    /// Counts a completed request or connection.
    pub(super) fn count(&mut self, record: &Record) {
        let key = FlowKey::new(record);
        let failed = u64::from(matches!(key.outcome(), Outcome::Failed(_)));
        let denied = u64::from(matches!(key.outcome(), Outcome::Denied(_)));
        let stats = &mut self.entry(key).stats;
        if record.kind == RecordKind::Connection {
            stats.connections += 1;
            stats.connections_failed += failed;
            stats.connections_denied += denied;
        } else {
            stats.requests += 1;
            stats.failed += failed;
            stats.denied += denied;
            stats.retries += u64::from(record.attempts.saturating_sub(1));
            stats
                .latency
                .get_or_insert_default()
                .observe(record.duration);
            if let Some(code) = record.status_code() {
                stats.statuses.get_or_insert_default().add(code, 1);
            }
        }
    }

    /// Counts a request or connection as open until the result is dropped.
    pub(super) fn open(&mut self, record: &Record) -> InFlight {
        let is_connection = record.kind == RecordKind::Connection;
        let counts = self.entry(FlowKey::with_outcome(record, Outcome::Success));
        counts.stats.connections += u64::from(is_connection);
        let new = || OpenTraffic::new(record.service.clone(), is_connection);
        counts.open.get_or_insert_with(new).join(record.started)
    }

    /// Marks the server of a record as ejected.
    pub(super) fn eject(&mut self, record: &Record, until: Weak<Instant>) {
        let counts = self.entry(FlowKey::with_outcome(record, Outcome::Success));
        counts.ejected_until = until;
    }

    /// Returns and resets the counts. Only flows with open traffic or an ejection remain.
    pub(super) fn take(&mut self) -> Vec<(FlowKey, TrafficStats)> {
        let (mut taken, now) = (Vec::with_capacity(self.flows.len()), Instant::now());
        for (key, counts) in std::mem::take(&mut self.flows) {
            let mut stats = counts.stats;
            if counts.ejected_until.upgrade().is_some_and(|end| *end > now) {
                stats.ejections = 1;
                self.flows.entry(key.clone()).or_default().ejected_until = counts.ejected_until;
            }
            if let Some(mut open) = counts.open {
                let mut current = open.stats(now);
                stats.merge(&current);
                current.take_gauges();
                add_requests(&mut self.totals, &key, &open.service, &current);
                if let Some(open) = open.reset() {
                    self.flows.entry(key.clone()).or_default().open = Some(open);
                }
            }
            if stats != TrafficStats::default() {
                taken.push((key, stats));
            }
        }
        taken
    }

    /// Returns the flows that have open requests, with only those figures.
    pub(super) fn open_requests(&mut self) -> Vec<(FlowKey, TrafficStats)> {
        let now = Instant::now();
        let open = self.flows.iter_mut().filter_map(|(key, counts)| {
            let gauges = counts.open.as_mut()?.stats(now).take_gauges();
            (gauges.in_flight + gauges.streams_open > 0).then(|| (key.clone(), gauges))
        });
        open.collect()
    }

    /// Returns the open requests and all body bytes of each service that has had requests.
    pub(super) fn activity(&mut self) -> Vec<ServiceActivity> {
        let (mut totals, now) = (self.totals.clone(), Instant::now());
        for (key, counts) in &mut self.flows {
            if let Some(open) = &mut counts.open {
                let stats = open.stats(now);
                add_requests(&mut totals, key, &open.service, &stats);
            }
        }
        let activity = |((direction, service), stats)| ServiceActivity {
            direction,
            service,
            stats,
        };
        totals.into_iter().map(activity).collect()
    }

    fn entry(&mut self, mut key: FlowKey<&str>) -> &mut FlowCounts {
        let limit = match key.outcome() {
            Outcome::Failed(_) => MAX_FAILING_FLOWS,
            Outcome::Success | Outcome::Denied(_) => MAX_DETAILED_FLOWS,
        };
        if self.flows.len() >= limit && !self.flows.contains_key(&key) {
            key.drop_details();
            if self.flows.len() >= MAX_NAMED_FLOWS && !self.flows.contains_key(&key) {
                key.drop_names();
            }
        }
        match self.flows.entry_ref(&key) {
            EntryRef::Occupied(entry) => entry.into_mut(),
            EntryRef::Vacant(entry) => entry.insert_with_key(key.convert(), FlowCounts::default()),
        }
    }
}

/// Adds the figures of a flow to those of its service, unless it is one of connections.
fn add_requests(
    totals: &mut ServiceTotals,
    flow: &FlowKey,
    service: &Arc<str>,
    stats: &TrafficStats,
) {
    if flow.kind == RecordKind::Connection {
        return;
    }
    let mut key = (flow.direction, service.clone());
    if totals.len() >= MAX_SERVICES && !totals.contains_key(&key) {
        key.1 = "other".into();
    }
    totals.entry(key).or_default().merge(stats);
}
