//! HTTP/2 flow control. Grows the connection window by the bytes received but not yet consumed, so
//! that stalled streams cannot block the others.

use super::{
    CONNECTION_WINDOW, EDGE_REDUCED_WINDOW, EDGE_WINDOW, EDGE_WINDOW_BUDGET, REDUCED_WINDOW,
    STREAM_WINDOW, WINDOW_BUDGET,
};
use bytes::Buf;
use foldhash::fast::RandomState;
use h2::{FlowControl, StreamId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::task::Context;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

/// The delay before a connection with a backlog is checked again. By then its readers may have
/// resumed, or other connections may have released budget.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The windows between workloads, and to backends.
pub(super) static MESH_WINDOWS: WindowLimits = WindowLimits {
    connection: CONNECTION_WINDOW,
    stream: STREAM_WINDOW,
    reduced_stream: REDUCED_WINDOW,
    budget: WindowBudget(AtomicU32::new(WINDOW_BUDGET)),
};
/// The windows of a gateway's clients. With their own budget, they cannot starve the others.
pub(super) static EDGE_WINDOWS: WindowLimits = WindowLimits {
    connection: EDGE_WINDOW,
    stream: EDGE_WINDOW,
    reduced_stream: EDGE_REDUCED_WINDOW,
    budget: WindowBudget(AtomicU32::new(EDGE_WINDOW_BUDGET)),
};

/// The window sizes of one class of connections, in bytes.
#[derive(Debug)]
pub(super) struct WindowLimits {
    /// Excludes the unconsumed bytes.
    connection: u32,
    stream: u32,
    /// The stream window while the connection has much unconsumed data.
    reduced_stream: u32,
    /// The bytes that all such connections of the process may still add to their windows.
    budget: WindowBudget,
}

/// The streams of one connection that may hold unconsumed bytes.
#[derive(Debug, Default)]
pub struct UnreadBytes {
    streams: Mutex<HashMap<StreamId, FlowControl, RandomState>>,
    /// The bytes read from the connection since the last check.
    received: AtomicUsize,
}

impl UnreadBytes {
    /// Counts the bytes read from a connection, and passes them to `inspect`.
    pub(super) fn count_reads<I, F>(
        self: &Arc<Self>,
        io: I,
        mut inspect: F,
    ) -> InspectReader<I, impl FnMut(&[u8]) + use<I, F>>
    where
        I: AsyncRead + AsyncWrite,
        F: FnMut(&[u8]),
    {
        let unread = self.clone();
        InspectReader::new(io, move |read: &[u8]| {
            unread.received.fetch_add(read.len(), Ordering::Relaxed);
            inspect(read);
        })
    }

    pub(super) fn track(&self, stream: FlowControl) {
        self.streams().insert(stream.stream_id(), stream);
    }

    pub(super) fn untrack(&self, stream: StreamId) {
        let removed = self.streams().remove(&stream);
        drop(removed);
    }

    /// Returns the number of bytes received but not yet consumed.
    fn bytes(&self) -> u32 {
        let bytes: usize = self
            .streams()
            .values()
            .map(FlowControl::used_capacity)
            .sum();
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Sends WINDOW_UPDATE for data consumed before the stream windows changed. `h2` checks for a
    /// due update only when data is consumed, and a smaller window could stall the sender forever.
    fn flush_window_updates(&self) {
        for stream in self.streams().values_mut() {
            stream.release_capacity(0).ok();
        }
    }

    fn streams(&self) -> parking_lot::MutexGuard<'_, HashMap<StreamId, FlowControl, RandomState>> {
        self.streams.lock()
    }
}

/// A byte budget, handed out first come, first served.
#[derive(Debug)]
struct WindowBudget(AtomicU32);

impl WindowBudget {
    /// Takes up to `wanted` bytes, and returns how many were available.
    fn take(&self, wanted: u32) -> u32 {
        let take = |left: u32| left.saturating_sub(wanted);
        let left = self.0.update(Ordering::Relaxed, Ordering::Relaxed, take);
        left.min(wanted)
    }

    fn release(&self, bytes: u32) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The flow control settings of an HTTP/2 client or server connection.
pub(super) trait WindowControl {
    /// Sets the connection window.
    fn set_connection_window(&mut self, size: u32);
    /// Sets the window of every stream. Fails until the peer has acknowledged the last change.
    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error>;
}

impl<I, B> WindowControl for h2::client::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection_window(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

impl<I, B> WindowControl for h2::server::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection_window(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_stream_window(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

/// Adjusts a connection's windows to its unconsumed bytes.
#[derive(Debug)]
pub(super) struct WindowTuner {
    limits: &'static WindowLimits,
    unread: Arc<UnreadBytes>,
    /// The time of the last check, and the unconsumed bytes at that time.
    checked_at: Instant,
    backlog: u32,
    /// The bytes taken from the process-wide budget.
    added: u32,
    reduced: bool,
    /// The peer has not yet acknowledged the last change of the stream window.
    awaiting_ack: bool,
}

impl WindowTuner {
    pub(super) fn new(limits: &'static WindowLimits, unread: Arc<UnreadBytes>) -> Self {
        Self {
            limits,
            unread,
            checked_at: Instant::now(),
            backlog: 0,
            added: 0,
            reduced: false,
            awaiting_ack: false,
        }
    }

    /// Adjusts the windows if a check is due. Call this after every poll of the connection.
    pub(super) fn adjust(&mut self, connection: &mut impl WindowControl, context: &Context<'_>) {
        // `h2` accepts the same setting again only once the peer has acknowledged the change.
        if self.awaiting_ack && connection.set_stream_window(self.stream_window()).is_ok() {
            self.awaiting_ack = false;
            self.unread.flush_window_updates();
            context.waker().wake_by_ref();
        }
        // Check again well before the window is used up.
        let window = self.limits.connection;
        let is_due = self.unread.received.load(Ordering::Relaxed) >= window as usize / 4;
        if !is_due && (self.backlog == 0 || self.checked_at.elapsed() < RECHECK_INTERVAL) {
            return;
        }
        self.unread.received.store(0, Ordering::Relaxed);
        self.checked_at = Instant::now();
        self.backlog = self.unread.bytes();
        if self.reserve(self.backlog) {
            connection.set_connection_window(window + self.added);
        }
        // Hysteresis, to avoid flapping when the backlog is close to the window size.
        let threshold = window / if self.reduced { 2 } else { 1 };
        let before = self.reduced;
        self.reduced = self.backlog > threshold;
        if self.reduced == before {
            return;
        }
        if connection.set_stream_window(self.stream_window()).is_err() {
            self.reduced = before;
        } else {
            self.awaiting_ack = true;
            // The SETTINGS frame is sent when the connection is polled next.
            context.waker().wake_by_ref();
        }
    }

    /// Repeats the current SETTINGS, which the peer must acknowledge. Unlike PING, this probe
    /// is not punished by gRPC servers (`too_many_pings`).
    pub(super) fn resend_settings(&self, connection: &mut impl WindowControl) {
        // An error means that the last SETTINGS are still unacknowledged, and serve as the probe.
        connection.set_stream_window(self.stream_window()).ok();
    }

    fn stream_window(&self) -> u32 {
        if self.reduced {
            self.limits.reduced_stream
        } else {
            self.limits.stream
        }
    }

    /// Moves the reservation towards `wanted` bytes, and returns whether it changed.
    fn reserve(&mut self, wanted: u32) -> bool {
        let before = self.added;
        if wanted > before {
            self.added += self.limits.budget.take(wanted - before);
        } else {
            self.added = wanted;
            self.limits.budget.release(before - wanted);
        }
        self.added != before
    }
}

impl Drop for WindowTuner {
    fn drop(&mut self) {
        self.limits.budget.release(self.added);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_cannot_be_overdrawn() {
        let budget = WindowBudget(AtomicU32::new(10));
        assert_eq!((budget.take(7), budget.take(7), budget.take(7)), (7, 3, 0));
        budget.release(3);
        assert_eq!(budget.take(2), 2);
    }
}
