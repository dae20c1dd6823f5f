//! The sending half of a stream, which knows when its data has left.
//!
//! Each frame holds a guard, which `h2` drops when it has written the frame. That keeps a stream's
//! queue short, and lets a reset wait for the frames that `h2` would discard.

use super::FRAME_OVERHEAD;
use super::bulk::StreamMeter;
use bytes::Bytes;
use futures_util::task::AtomicWaker;
use h2::{Reason, SendStream};
use proxy_core::util::memory::{StallAccount, StallGuard, StreamHalf};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

/// A stream adds a frame only while its queue takes at most this much memory: one TLS record.
const MAX_QUEUED: usize = 16 * 1024;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) stream: SendStream<Bytes>,
    /// Most bodies are one frame, and need none.
    queue: Option<Arc<SendQueue>>,
    stall: Option<StallGuard>,
    /// The destination for which a stall counts.
    pub(super) account: Option<StallAccount>,
    pub(super) meter: StreamMeter,
}

#[derive(Debug, Default)]
struct SendQueue {
    bytes: AtomicUsize,
    waiter: AtomicWaker,
}

impl SendQueue {
    fn poll_at_most(&self, context: &Context<'_>, limit: usize) -> Poll<()> {
        let is_full = || self.bytes.load(Ordering::Acquire) > limit;
        if is_full() {
            self.waiter.register(context.waker());
            // A frame may have left before the waker was registered.
            if is_full() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

struct QueuedFrame {
    data: Bytes,
    queue: Arc<SendQueue>,
}

impl AsRef<[u8]> for QueuedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for QueuedFrame {
    fn drop(&mut self) {
        self.queue
            .bytes
            .fetch_sub(self.data.len() + FRAME_OVERHEAD, Ordering::Release);
        self.queue.waiter.wake();
    }
}

impl Sender {
    pub(super) fn new(stream: SendStream<Bytes>) -> Self {
        Self {
            stream,
            queue: None,
            stall: None,
            account: None,
            meter: StreamMeter::default(),
        }
    }

    /// Waits until the queue and flow control allow some of `wanted` bytes, and returns how many.
    pub(super) fn poll_capacity(
        &mut self,
        context: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<usize, h2::Error>> {
        let capacity = self.poll_reserve(context, wanted);
        self.stall = capacity
            .is_pending()
            .then(|| StallGuard::new(StreamHalf::Sending, self.account.clone()));
        let count = ready!(capacity)?.min(wanted);
        self.meter.count(count);
        Poll::Ready(Ok(count))
    }

    fn poll_reserve(
        &mut self,
        context: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<usize, h2::Error>> {
        if let Some(queue) = &self.queue {
            ready!(queue.poll_at_most(context, MAX_QUEUED));
        }
        self.stream.reserve_capacity(wanted);
        let capacity = ready!(self.stream.poll_capacity(context));
        Poll::Ready(capacity.unwrap_or_else(|| Err(Reason::CANCEL.into())))
    }

    /// Queues a frame for which [`Self::sent`] waits.
    pub(super) fn send_data(&mut self, data: Bytes, last: bool) -> Result<(), h2::Error> {
        let queue = self.queue.get_or_insert_default().clone();
        queue
            .bytes
            .fetch_add(data.len() + FRAME_OVERHEAD, Ordering::Relaxed);
        self.stream
            .send_data(Bytes::from_owner(QueuedFrame { data, queue }), last)
    }

    /// Returns a future that completes when the queued frames have left, or the stream is gone.
    pub(super) fn sent(&self) -> impl Future<Output = ()> + use<> {
        let queue = self.queue.clone();
        async move {
            match queue {
                Some(queue) => poll_fn(|context| queue.poll_at_most(context, 0)).await,
                // HEADERS cannot hold a guard. They leave when the connection can write next.
                None => tokio::task::yield_now().await,
            }
        }
    }
}
