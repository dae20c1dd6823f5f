//! Traffic statistics and taps: counts each completed record by its flow, and offers it to the taps
//! that the controller has requested. `xds::traffic` sends the results.
//!
//! A request only takes short locks here, and never waits for a reader.

mod flow;
mod open;
mod table;
mod event;
mod tap;
#[cfg(test)]
mod tests;

pub use tap::{ActiveTaps, TAP_INTERVAL};

use crate::telemetry::metrics::ServiceActivity;
use crate::telemetry::record::{OpenGroup, Record, RecordKind};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use table::FlowTable;
use tap::Tap;
use tokio::sync::Notify;
use tokio::time::Instant;
use xds_api::maille::v1::ObservedFlow;

/// The statistics and taps of one workload, shared by all workers. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TrafficMonitor(Arc<MonitorState>);

#[derive(Debug, Default)]
struct MonitorState {
    flows: Mutex<FlowTable>,
    taps: Mutex<Vec<Tap>>,
    /// Whether `taps` is not empty. Spares untapped traffic that lock.
    is_tapped: AtomicBool,
    ejection: Notify,
}

impl TrafficMonitor {
    /// Returns whether new records need their details for a tap.
    pub fn is_tapped(&self) -> bool {
        self.0.is_tapped.load(Relaxed)
    }

    /// Counts an opaque connection, which stays open until its record is dropped.
    pub fn open<'a>(&self, record: &'a mut Record) -> &'a OpenGroup {
        self.for_each_tap(|tap| tap.on_open(record));
        let in_flight = self.0.flows.lock().open(record);
        record.in_flight.insert(in_flight).group()
    }

    /// Counts a request as in flight, until its record is dropped or this is called again for its
    /// next attempt. Returns `None` for a request of the proxy itself.
    pub fn send<'a>(&self, record: &'a mut Record) -> Option<&'a OpenGroup> {
        if record.is_internal {
            return None;
        }
        let in_flight = self.0.flows.lock().open(record);
        Some(record.in_flight.insert(in_flight).group())
    }

    /// Reports a record's server as ejected, until that time passes or is dropped.
    pub fn eject(&self, record: &Record, until: Weak<Instant>) {
        if !record.is_internal {
            self.0.flows.lock().eject(record, until);
            self.0.ejection.notify_one();
        }
    }

    /// Waits for an ejection since the last call. Only one task may call this.
    pub async fn next_ejection(&self) {
        self.0.ejection.notified().await;
    }

    /// Counts a completed record.
    pub fn complete(&self, record: &Record) {
        let is_connection = record.kind == RecordKind::Connection;
        let was_opened = is_connection && record.in_flight.is_some();
        if record.is_abandoned() || record.is_internal {
            return;
        }
        self.for_each_tap(|tap| tap.on_complete(record));
        if !was_opened {
            self.0.flows.lock().count(record);
        }
    }

    /// Returns the open requests and the bytes of each service, for a scrape.
    pub fn activity(&self) -> Vec<ServiceActivity> {
        self.0.flows.lock().activity()
    }

    /// Returns and resets the counts.
    pub fn take_flows(&self) -> Vec<ObservedFlow> {
        let counts = self.0.flows.lock().take();
        counts.into_iter().map(flow::to_proto).collect()
    }

    fn for_each_tap(&self, offer: impl FnMut(&mut Tap)) {
        if self.is_tapped() {
            self.0.taps.lock().iter_mut().for_each(offer);
        }
    }
}
