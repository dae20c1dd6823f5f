//! What lies unread on a connection. Its window grows by that: else a few streams whose readers have stopped would use it up, and
//! all others on the connection would wait for them.

use super::{CONNECTION_WINDOW, REDUCED_WINDOW, STREAM_WINDOW, WINDOW_BUDGET};
use bytes::Buf;
use h2::{FlowControl, StreamId};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Context;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::io::InspectReader;

/// A connection is looked at each time when so much has come: well before its window is used up.
const CHECK_BYTES: usize = CONNECTION_WINDOW as usize / 4;
/// Where something lay unread it is looked at again after this: readers have gone on meanwhile, or other connections have given back.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// What all connections of the process may still add to their windows.
static BUDGET: WindowBudget = WindowBudget(AtomicU32::new(WINDOW_BUDGET));

/// The streams of one connection on which more may come than has been taken.
#[derive(Debug, Default)]
pub struct UnreadBytes {
    streams: Mutex<HashMap<StreamId, FlowControl>>,
    /// What the connection has read since it was looked at.
    received: AtomicUsize,
}

impl UnreadBytes {
    /// Counts the bytes that are read from a connection, and shows them to `inspect`.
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

    /// Bytes that have come and that nobody has taken.
    fn bytes(&self) -> u32 {
        let bytes: usize = self
            .streams()
            .values()
            .map(FlowControl::used_capacity)
            .sum();
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Tells the sender of what was taken before the streams' windows were changed. `h2` looks whether that is due only when something is
    /// taken, and a smaller window may have stopped the sender for good by then.
    fn flush_window_updates(&self) {
        for stream in self.streams().values_mut() {
            stream.release_capacity(0).ok();
        }
    }

    fn streams(&self) -> std::sync::MutexGuard<'_, HashMap<StreamId, FlowControl>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Bytes that may be taken by whoever comes first.
#[derive(Debug)]
struct WindowBudget(AtomicU32);

impl WindowBudget {
    /// As much of `wanted` as there is.
    fn take(&self, wanted: u32) -> u32 {
        let take = |left: u32| left.saturating_sub(wanted);
        let left = self.0.update(Ordering::Relaxed, Ordering::Relaxed, take);
        left.min(wanted)
    }

    fn release(&self, bytes: u32) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Either side of an HTTP/2 connection, as far as its windows go.
pub(super) trait WindowControl {
    /// Of the connection.
    fn set_connection_window(&mut self, size: u32);
    /// Of each stream. An error: the peer has not yet answered to the last change.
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

/// Makes a connection's windows follow what lies unread on it.
#[derive(Debug)]
pub(super) struct WindowTuner {
    unread: Arc<UnreadBytes>,
    /// When it was last looked at, and what lay there.
    checked_at: Instant,
    backlog: u32,
    /// Taken from the process's room.
    added: u32,
    reduced: bool,
    /// The peer has not yet answered to the last change of its streams' windows.
    awaiting_ack: bool,
}

impl WindowTuner {
    pub(super) fn new(unread: Arc<UnreadBytes>) -> Self {
        Self {
            unread,
            checked_at: Instant::now(),
            backlog: 0,
            added: 0,
            reduced: false,
            awaiting_ack: false,
        }
    }

    /// To be called whenever the connection has been polled.
    pub(super) fn adjust(&mut self, connection: &mut impl WindowControl, context: &Context<'_>) {
        // The same again is taken only once the change is in force.
        if self.awaiting_ack && connection.set_stream_window(self.stream_window()).is_ok() {
            self.awaiting_ack = false;
            self.unread.flush_window_updates();
            context.waker().wake_by_ref();
        }
        let is_due = self.unread.received.load(Ordering::Relaxed) >= CHECK_BYTES;
        if !is_due && (self.backlog == 0 || self.checked_at.elapsed() < RECHECK_INTERVAL) {
            return;
        }
        self.unread.received.store(0, Ordering::Relaxed);
        self.checked_at = Instant::now();
        self.backlog = self.unread.bytes();
        if self.reserve(self.backlog) {
            connection.set_connection_window(CONNECTION_WINDOW + self.added);
        }
        // Not to and fro where it is about as much as the window.
        let threshold = CONNECTION_WINDOW / if self.reduced { 2 } else { 1 };
        let before = self.reduced;
        self.reduced = self.backlog > threshold;
        if self.reduced == before {
            return;
        }
        if connection.set_stream_window(self.stream_window()).is_err() {
            self.reduced = before;
        } else {
            self.awaiting_ack = true;
            // It is sent when the connection is polled next.
            context.waker().wake_by_ref();
        }
    }

    /// Repeats the current SETTINGS, which the peer must acknowledge. Unlike PING, this probe
    /// is not punished by gRPC servers (`too_many_pings`).
    pub(super) fn resend_settings(&self, connection: &mut impl WindowControl) {
        // An error means that the last SETTINGS are still unacknowledged, and serve as the probe.
        connection.set_stream_window(self.stream_window()).ok();
    }

    /// The window of each stream.
    fn stream_window(&self) -> u32 {
        if self.reduced {
            REDUCED_WINDOW
        } else {
            STREAM_WINDOW
        }
    }

    /// Whether that changes anything.
    fn reserve(&mut self, wanted: u32) -> bool {
        let before = self.added;
        if wanted > before {
            self.added += BUDGET.take(wanted - before);
        } else {
            self.added = wanted;
            BUDGET.release(before - wanted);
        }
        self.added != before
    }
}

impl Drop for WindowTuner {
    fn drop(&mut self) {
        BUDGET.release(self.added);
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
