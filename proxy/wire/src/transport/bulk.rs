//! Detects the bulk transfers on a connection. A stream that shares their connection waits behind
//! their queued data, and for each of their retransmissions.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The bytes that make a stream a bulk transfer. They take several round trips on a lossy path.
const BULK_BYTES: usize = 64 * 1024;
/// Transfers have paused if together they carry fewer than [`BULK_BYTES`] in this time, as a watch
/// does after its initial list.
const PAUSE_AFTER: Duration = Duration::from_secs(2);

/// The bulk transfers of one connection.
#[derive(Debug, Default)]
pub(super) struct BulkTransfers {
    open: AtomicUsize,
    /// The bytes of all transfers since `progressed_at`.
    bytes: AtomicUsize,
    progressed_at: Mutex<Option<Instant>>,
}

/// The state of a connection's bulk transfers, ordered from best to worst for a new stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BulkState {
    None,
    /// The transfers are idle, or the connection has stalled.
    Paused,
    Active,
}

impl BulkTransfers {
    pub(super) fn state(&self, now: Instant) -> BulkState {
        let is_recent = |at: Instant| now < at + PAUSE_AFTER;
        if self.open.load(Relaxed) == 0 {
            BulkState::None
        } else if self.progressed_at.lock().is_some_and(is_recent) {
            BulkState::Active
        } else {
            BulkState::Paused
        }
    }

    fn count(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Relaxed) + bytes >= BULK_BYTES {
            self.bytes.store(0, Relaxed);
            *self.progressed_at.lock() = Some(Instant::now());
        }
    }
}

/// A counter for the bytes of one stream, in both directions. The default counts nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct StreamMeter(Option<Arc<MeteredStream>>);

#[derive(Debug)]
struct MeteredStream {
    transfers: Arc<BulkTransfers>,
    /// The bytes until the stream became a bulk transfer.
    bytes: AtomicUsize,
    is_bulk: AtomicBool,
}

impl StreamMeter {
    pub(super) fn new(transfers: &Arc<BulkTransfers>) -> Self {
        Self(Some(Arc::new(MeteredStream {
            transfers: transfers.clone(),
            bytes: AtomicUsize::new(0),
            is_bulk: AtomicBool::new(false),
        })))
    }

    /// Counts bytes that the stream has sent or received.
    pub(super) fn count(&self, bytes: usize) {
        let Some(stream) = &self.0 else { return };
        if stream.is_bulk.load(Relaxed) {
            stream.transfers.count(bytes);
        } else if stream.bytes.fetch_add(bytes, Relaxed) + bytes >= BULK_BYTES
            && !stream.is_bulk.swap(true, Relaxed)
        {
            stream.transfers.open.fetch_add(1, Relaxed);
            stream.transfers.count(BULK_BYTES);
        }
    }

    /// Detects a large response by its `Content-Length`, before its data arrives.
    pub(crate) fn inspect_head(&self, headers: &http::HeaderMap) {
        let length = || {
            let value = headers.get(http::header::CONTENT_LENGTH)?;
            value.to_str().ok()?.parse::<usize>().ok()
        };
        if self.0.is_some() && length() >= Some(BULK_BYTES) {
            self.count(BULK_BYTES);
        }
    }
}

impl Drop for MeteredStream {
    fn drop(&mut self) {
        if *self.is_bulk.get_mut() {
            self.transfers.open.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_stream_is_a_bulk_transfer_until_it_pauses_or_closes() {
        let (transfers, start) = (Arc::<BulkTransfers>::default(), Instant::now());
        let [small, large] = [(); 2].map(|()| StreamMeter::new(&transfers));
        small.count(BULK_BYTES - 1);
        large.count(BULK_BYTES - 1);
        assert_eq!(transfers.state(start), BulkState::None);
        large.count(1);
        large.count(BULK_BYTES);
        assert_eq!(transfers.state(start), BulkState::Active);
        assert_eq!(
            transfers.state(Instant::now() + PAUSE_AFTER),
            BulkState::Paused
        );
        drop(large);
        assert_eq!(transfers.state(start), BulkState::None);
    }

    #[test]
    fn slow_transfers_keep_their_connection_active_together() {
        let transfers = Arc::<BulkTransfers>::default();
        let meters = [(); 4].map(|()| StreamMeter::new(&transfers));
        meters.iter().for_each(|it| it.count(BULK_BYTES));
        let start = Instant::now();
        *transfers.progressed_at.lock() = None;
        meters.iter().for_each(|it| it.count(BULK_BYTES / 4));
        assert_eq!(transfers.state(start), BulkState::Active);
    }
}
