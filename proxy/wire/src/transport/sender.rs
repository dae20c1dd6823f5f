//! The sending half of a stream, which knows when its data has left.
//!
//! `h2` discards the queued frames of a stream that is reset. To deliver them before the reset,
//! each frame holds a guard, which `h2` drops when it has written the frame.

use super::bulk::StreamMeter;
use bytes::Bytes;
use h2::{Reason, SendStream};
use std::task::{Context, Poll, ready};
use tokio::sync::watch;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) stream: SendStream<Bytes>,
    /// Has one receiver for each queued frame. Most bodies are one frame, and need none.
    queued: Option<watch::Sender<()>>,
    pub(super) meter: StreamMeter,
}

struct Guarded {
    data: Bytes,
    _guard: watch::Receiver<()>,
}

impl AsRef<[u8]> for Guarded {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Sender {
    pub(super) fn new(stream: SendStream<Bytes>) -> Self {
        Self {
            stream,
            queued: None,
            meter: StreamMeter::default(),
        }
    }

    /// Waits until flow control allows some of `wanted` bytes, and returns how many.
    pub(super) fn poll_capacity(
        &mut self,
        context: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<usize, h2::Error>> {
        self.stream.reserve_capacity(wanted);
        let capacity = ready!(self.stream.poll_capacity(context));
        let capacity = capacity.unwrap_or_else(|| Err(Reason::CANCEL.into()))?;
        self.meter.count(capacity.min(wanted));
        Poll::Ready(Ok(capacity.min(wanted)))
    }

    /// Queues a frame for which [`Self::sent`] waits.
    pub(super) fn send_data(&mut self, data: Bytes, last: bool) -> Result<(), h2::Error> {
        let _guard = self.queued.get_or_insert_default().subscribe();
        let data = Bytes::from_owner(Guarded { data, _guard });
        self.stream.send_data(data, last)
    }

    /// Returns a future that completes when the queued frames have left, or the stream is gone.
    pub(super) fn sent(&self) -> impl Future<Output = ()> + use<> {
        let queued = self.queued.clone();
        async move {
            match queued {
                Some(queued) => queued.closed().await,
                // HEADERS cannot hold a guard. They leave when the connection is polled next.
                None => tokio::task::yield_now().await,
            }
        }
    }
}
