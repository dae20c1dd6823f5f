//! Traffic statistics and taps: counts each completed record by its flow, and offers it to the taps
//! that the controller has requested. `xds::traffic` sends the results.
//!
//! A request only takes short locks here, and never waits for a reader.

mod flow;
mod table;
mod event;
mod tap;
#[cfg(test)]
mod tests;

pub use table::ConnectionBytes;
pub use tap::{ActiveTaps, TAP_INTERVAL};

use crate::record::{Record, RecordKind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use table::FlowTable;
use tap::Tap;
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
}

impl TrafficMonitor {
    /// Returns whether new records need their details for a tap.
    pub fn is_tapped(&self) -> bool {
        self.0.is_tapped.load(Relaxed)
    }

    /// Counts an opaque connection, which stays open until the result is dropped.
    pub fn open(&self, record: &Record) -> Arc<ConnectionBytes> {
        self.for_each_tap(|tap| tap.on_open(record));
        lock(&self.0.flows).open(record)
    }

    /// Counts a completed record. `was_opened` is whether it was passed to [`Self::open`].
    pub fn complete(&self, record: &Record, was_opened: bool) {
        // Protocol detection starts a connection's record, and abandons it when it finds HTTP.
        let is_abandoned =
            record.kind == RecordKind::Connection && !was_opened && record.reason.is_none();
        if is_abandoned || record.is_internal {
            return;
        }
        self.for_each_tap(|tap| tap.on_complete(record));
        if !was_opened {
            lock(&self.0.flows).count(record);
        }
    }

    /// Returns and resets the counts.
    pub fn take_flows(&self) -> Vec<ObservedFlow> {
        let counts = lock(&self.0.flows).take();
        counts.into_iter().map(flow::to_proto).collect()
    }

    fn for_each_tap(&self, offer: impl FnMut(&mut Tap)) {
        if self.is_tapped() {
            lock(&self.0.taps).iter_mut().for_each(offer);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
