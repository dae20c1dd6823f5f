//! What lies unread on a connection. Its window grows by that: else a few streams whose readers have stopped would use it up, and
//! all others on the connection would wait for them.

use super::{CONNECTION_WINDOW, NARROW_WINDOW, STREAM_WINDOW, UNREAD};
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
const STEP: usize = CONNECTION_WINDOW as usize / 4;
/// Where something lay unread it is looked at again after this: readers have gone on meanwhile, or other connections have given back.
const AGAIN: Duration = Duration::from_secs(5);

/// What all connections of the process may still add to their windows.
static ROOM: Room = Room(AtomicU32::new(UNREAD));

/// The streams of one connection on which more may come than has been taken.
#[derive(Debug, Default)]
pub struct Unread {
    streams: Mutex<HashMap<StreamId, FlowControl>>,
    /// What the connection has read since it was looked at.
    come: AtomicUsize,
}

impl Unread {
    /// Counts the bytes that are read from a connection, and shows them to `inspect`.
    pub(super) fn counting<I, F>(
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
            unread.come.fetch_add(read.len(), Ordering::Relaxed);
            inspect(read);
        })
    }

    pub(super) fn watch(&self, stream: FlowControl) {
        self.streams().insert(stream.stream_id(), stream);
    }

    pub(super) fn forget(&self, stream: StreamId) {
        let forgotten = self.streams().remove(&stream);
        drop(forgotten);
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
    fn tell(&self) {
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
struct Room(AtomicU32);

impl Room {
    /// As much of `wanted` as there is.
    fn take(&self, wanted: u32) -> u32 {
        let take = |left: u32| left.saturating_sub(wanted);
        let left = self.0.update(Ordering::Relaxed, Ordering::Relaxed, take);
        left.min(wanted)
    }

    fn give_back(&self, bytes: u32) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Either side of an HTTP/2 connection, as far as its windows go.
pub(super) trait Windows {
    /// Of the connection.
    fn set_connection(&mut self, size: u32);
    /// Of each stream. An error: the peer has not yet answered to the last change.
    fn set_streams(&mut self, size: u32) -> Result<(), h2::Error>;
}

impl<I, B> Windows for h2::client::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_streams(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

impl<I, B> Windows for h2::server::Connection<I, B>
where
    I: AsyncRead + AsyncWrite + Unpin,
    B: Buf,
{
    fn set_connection(&mut self, size: u32) {
        self.set_target_window_size(size);
    }

    fn set_streams(&mut self, size: u32) -> Result<(), h2::Error> {
        self.set_initial_window_size(size)
    }
}

/// Makes a connection's windows follow what lies unread on it.
#[derive(Debug)]
pub(super) struct Following {
    unread: Arc<Unread>,
    /// When it was last looked at, and what lay there.
    looked: Instant,
    found: u32,
    /// Taken from the process's room.
    added: u32,
    narrow: bool,
    /// The peer has not yet answered to the last change of its streams' windows.
    changing: bool,
}

impl Following {
    pub(super) fn new(unread: Arc<Unread>) -> Self {
        Self {
            unread,
            looked: Instant::now(),
            found: 0,
            added: 0,
            narrow: false,
            changing: false,
        }
    }

    /// To be called whenever the connection has been polled.
    pub(super) fn look(&mut self, connection: &mut impl Windows, context: &Context<'_>) {
        // The same again is taken only once the change is in force.
        if self.changing && connection.set_streams(self.streams()).is_ok() {
            self.changing = false;
            self.unread.tell();
            context.waker().wake_by_ref();
        }
        let much = self.unread.come.load(Ordering::Relaxed) >= STEP;
        if !much && (self.found == 0 || self.looked.elapsed() < AGAIN) {
            return;
        }
        self.unread.come.store(0, Ordering::Relaxed);
        self.looked = Instant::now();
        self.found = self.unread.bytes();
        if self.reserve(self.found) {
            connection.set_connection(CONNECTION_WINDOW + self.added);
        }
        // Not to and fro where it is about as much as the window.
        let most = CONNECTION_WINDOW / if self.narrow { 2 } else { 1 };
        let before = self.narrow;
        self.narrow = self.found > most;
        if self.narrow == before {
            return;
        }
        if connection.set_streams(self.streams()).is_err() {
            self.narrow = before;
        } else {
            self.changing = true;
            // It is sent when the connection is polled next.
            context.waker().wake_by_ref();
        }
    }

    /// Repeats the current SETTINGS, which the peer must acknowledge. Unlike PING, this probe
    /// is not punished by gRPC servers (`too_many_pings`).
    pub(super) fn resend_settings(&self, connection: &mut impl Windows) {
        // An error means that the last SETTINGS are still unacknowledged, and serve as the probe.
        connection.set_streams(self.streams()).ok();
    }

    /// The window of each stream.
    fn streams(&self) -> u32 {
        if self.narrow {
            NARROW_WINDOW
        } else {
            STREAM_WINDOW
        }
    }

    /// Whether that changes anything.
    fn reserve(&mut self, wanted: u32) -> bool {
        let before = self.added;
        if wanted > before {
            self.added += ROOM.take(wanted - before);
        } else {
            self.added = wanted;
            ROOM.give_back(before - wanted);
        }
        self.added != before
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        ROOM.give_back(self.added);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_takes_more_than_there_is() {
        let room = Room(AtomicU32::new(10));
        assert_eq!((room.take(7), room.take(7), room.take(7)), (7, 3, 0));
        room.give_back(3);
        assert_eq!(room.take(2), 2);
    }
}
