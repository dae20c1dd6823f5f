//! The data that a connection's streams have received, until their readers have passed it on.
//!
//! In `h2`, each frame has an overhead of hundreds of bytes and retains a read buffer, and too many
//! small frames close the connection. So the connection's task moves frames that wait into blocks.

use bytes::Bytes;
use foldhash::fast::RandomState;
use h2::{RecvStream, StreamId};
use http::HeaderMap;
use parking_lot::Mutex;
use proxy_core::util::memory::{StallAccount, StallGuard, StreamHalf};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

/// The size of a block. A frame of half this size is kept as it is.
const BLOCK_SIZE: usize = 16 * 1024;
/// The window that every stream of a sidecar keeps: one frame, or 16 MB/s at a 1 ms round trip.
pub(super) const MIN_STREAM_WINDOW: usize = 16 * 1024;

/// The unread data of a connection.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The streams that may receive data.
    pub(super) streams: usize,
    pub(super) stalled_streams: usize,
    pub(super) bytes: usize,
    /// The bytes beyond each stream's [`MIN_STREAM_WINDOW`].
    pub(super) excess: usize,
    /// The most bytes that the reader of one stream has consumed so far.
    pub(super) longest_stream: usize,
}

impl Backlog {
    pub(super) fn add_stream(&mut self, unread: usize, is_stalled: bool) {
        self.streams += 1;
        self.stalled_streams += usize::from(is_stalled);
        self.bytes += unread;
        self.excess += unread.saturating_sub(MIN_STREAM_WINDOW);
    }
}

/// The streams of one connection that may receive data.
#[derive(Debug, Default)]
pub(crate) struct Inboxes(Mutex<HashMap<StreamId, Arc<Mutex<UnreadData>>, RandomState>>);

impl Inboxes {
    /// Compacts the data that has waited since the last sweep, and measures all of it. A stream
    /// with such data is stalled if it holds more than half of `stream_window`.
    pub(super) fn sweep(&self, stream_window: usize) -> Backlog {
        let mut backlog = Backlog::default();
        for data in self.0.lock().values() {
            let mut data = data.lock();
            let unread = data.stream.flow_control().used_capacity();
            let is_stalled = data.old > 0 && unread > stream_window / 2;
            data.stall =
                is_stalled.then(|| StallGuard::new(StreamHalf::Receiving, data.account.clone()));
            data.compact();
            data.old = unread;
            backlog.add_stream(unread, is_stalled);
            backlog.longest_stream = backlog.longest_stream.max(data.consumed);
        }
        backlog
    }

    /// Sends WINDOW_UPDATE for data consumed before the stream windows changed. `h2` checks for a
    /// due update only when data is consumed, and a smaller window could stall the sender forever.
    pub(super) fn flush_window_updates(&self) {
        for data in self.0.lock().values() {
            data.lock().stream.flow_control().release_capacity(0).ok();
        }
    }
}

/// The unread data of a stream, from oldest to newest: `lent`, `blocks`, `tail` and `stream`.
#[derive(Debug)]
struct UnreadData {
    /// The size of the reader's last piece, which counts as unread until it asks for the next.
    lent: usize,
    blocks: VecDeque<Bytes>,
    tail: Vec<u8>,
    stream: RecvStream,
    /// The unread bytes that are no longer in `stream`.
    taken: usize,
    /// The unread bytes that had arrived at the last sweep.
    old: usize,
    /// The bytes that the reader has passed on since the stream opened.
    consumed: usize,
    stall: Option<StallGuard>,
    account: Option<StallAccount>,
}

impl UnreadData {
    fn compact(&mut self) {
        // The data is there, so `h2` does not replace the reader's waker.
        let context = &mut Context::from_waker(Waker::noop());
        while self.taken < self.old
            && let Poll::Ready(Some(Ok(frame))) = self.stream.poll_data(context)
        {
            self.taken += frame.len();
            let is_large = frame.len() >= BLOCK_SIZE / 2;
            if is_large || self.tail.len() + frame.len() > BLOCK_SIZE {
                let full = self.take_tail();
                self.blocks.extend(full);
            }
            if is_large {
                self.blocks.push_back(frame);
            } else {
                self.tail.extend_from_slice(&frame);
            }
        }
    }

    fn take_tail(&mut self) -> Option<Bytes> {
        (!self.tail.is_empty()).then(|| std::mem::take(&mut self.tail).into_boxed_slice().into())
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let consumed = std::mem::take(&mut self.lent);
        if consumed > 0 {
            self.taken -= consumed;
            self.consumed += consumed;
            self.old = self.old.saturating_sub(consumed);
            self.stream.flow_control().release_capacity(consumed)?;
        }
        let mut piece = self.blocks.pop_front().or_else(|| self.take_tail());
        if piece.is_none() {
            piece = ready!(self.stream.poll_data(context)?);
            self.taken = piece.as_ref().map_or(0, Bytes::len);
        }
        self.lent = piece.as_ref().map_or(0, Bytes::len);
        Poll::Ready(piece.map(Ok))
    }
}

/// The reader's handle of a stream, which is listed in its connection's [`Inboxes`].
#[derive(Debug)]
pub(in crate::transport) struct Inbox {
    id: StreamId,
    data: Arc<Mutex<UnreadData>>,
    inboxes: Arc<Inboxes>,
}

impl Inbox {
    pub(in crate::transport) fn new(stream: RecvStream, inboxes: Arc<Inboxes>) -> Self {
        let id = stream.stream_id();
        let data = Arc::new(Mutex::new(UnreadData {
            lent: 0,
            blocks: VecDeque::new(),
            tail: Vec::new(),
            stream,
            taken: 0,
            old: 0,
            consumed: 0,
            stall: None,
            account: None,
        }));
        inboxes.0.lock().insert(id, data.clone());
        Self { id, data, inboxes }
    }

    /// Returns the next piece, and releases the flow control capacity of the previous one.
    pub(in crate::transport) fn poll_data(
        &self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        self.data.lock().poll_data(context)
    }

    pub(in crate::transport) fn poll_trailers(
        &self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<HeaderMap>, h2::Error>> {
        self.data.lock().stream.poll_trailers(context)
    }

    pub(in crate::transport) fn downgrade(&self) -> InboxRef {
        InboxRef(Arc::downgrade(&self.data))
    }

    pub(in crate::transport) fn is_end_stream(&self) -> bool {
        let data = self.data.lock();
        data.taken == data.lent && data.stream.is_end_stream()
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.inboxes.0.lock().remove(&self.id);
        // `h2` would count these bytes against the connection until the sending half ends too.
        let data = &mut *self.data.lock();
        if data.taken > 0 {
            data.stream.flow_control().release_capacity(data.taken).ok();
        }
    }
}

/// A reference to an [`Inbox`] that does not keep its stream open.
#[derive(Debug, Clone)]
pub(crate) struct InboxRef(Weak<Mutex<UnreadData>>);

impl InboxRef {
    /// Counts the stream in `account` while it is stalled.
    pub(crate) fn charge_stalls(&self, account: &StallAccount) {
        if let Some(data) = self.0.upgrade() {
            data.lock().account = Some(account.clone());
        }
    }
}
