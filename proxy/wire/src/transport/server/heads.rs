//! Tracks the response heads that wait in `h2`, which would discard them if their stream was reset.

use crate::transport::frames::{FrameScanner, HEADERS};
use foldhash::fast::RandomState;
use h2::StreamId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::AsyncWrite;
use tokio_util::io::InspectWriter;

/// The streams of one connection whose head is queued, each with the task that waits for it.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueuedHeads(Arc<Mutex<HashMap<u32, Option<Waker>, RandomState>>>);

impl QueuedHeads {
    /// Watches for the heads that a server writes to `io`.
    pub(super) fn observe<I: AsyncWrite>(
        &self,
        io: I,
    ) -> InspectWriter<I, impl FnMut(&[u8]) + use<I>> {
        let (heads, mut scanner) = (self.0.clone(), FrameScanner::of_server());
        InspectWriter::new(io, move |bytes: &[u8]| {
            scanner.scan(bytes, |frame| {
                if frame.kind == HEADERS
                    && let mut heads = heads.lock()
                    && !heads.is_empty()
                    && let Some(Some(waiter)) = heads.remove(&frame.stream)
                {
                    waiter.wake();
                }
            });
        })
    }

    /// Tracks a head that was queued since the connection's last poll.
    pub(crate) fn track(self, stream: StreamId) -> QueuedHead {
        let stream = stream.as_u32();
        self.0.lock().insert(stream, None);
        QueuedHead {
            heads: self,
            stream,
        }
    }
}

/// One entry of [`QueuedHeads`].
#[derive(Debug)]
pub(crate) struct QueuedHead {
    heads: QueuedHeads,
    stream: u32,
}

impl QueuedHead {
    /// Waits until the head has been written.
    pub(in crate::transport) fn poll_written(&self, context: &Context<'_>) -> Poll<()> {
        let mut heads = self.heads.0.lock();
        let Some(waiter) = heads.get_mut(&self.stream) else {
            return Poll::Ready(());
        };
        *waiter = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for QueuedHead {
    fn drop(&mut self) {
        self.heads.0.lock().remove(&self.stream);
    }
}
