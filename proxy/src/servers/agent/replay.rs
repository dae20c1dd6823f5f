//! The replay buffer of a relayed RPC. It retains the request stream until the first response, so
//! that the RPC can fail over to another controller.

use super::copy::RequestBody;
use bytes::Bytes;
use hyper::body::{Body, Frame};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Buffer limit per RPC. A gRPC library's first requests take a few hundred bytes, and Envoy's up
/// to 61 KB each.
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// Limit on controllers tried. Without a quorum none responds, and each attempt costs the cluster a
/// handshake.
const MAX_ATTEMPTS: usize = 4;

/// The client's request stream, with a buffer of the data read so far.
#[derive(Debug, Clone)]
pub(super) struct ReplayBuffer(Arc<Mutex<ReplayState>>);

#[derive(Debug)]
struct ReplayState {
    body: RequestBody,
    /// The data read so far. `None` once failover is disabled, the limit is exceeded or the client
    /// has ended the stream.
    buffered: Option<Vec<Bytes>>,
    /// Remaining buffer capacity, in bytes.
    remaining: usize,
    /// The number of attempts started.
    attempts: usize,
    /// Whether the latest attempt still receives data. Earlier attempts never do.
    is_active: bool,
    /// The task that waits for more data from the client.
    waker: Option<Waker>,
}

/// The request body of one attempt, which replays the stream from the start.
#[derive(Debug)]
pub(super) struct ReplayBody {
    buffer: ReplayBuffer,
    replayed: std::vec::IntoIter<Bytes>,
    attempt: usize,
}

impl ReplayBuffer {
    pub(super) fn new(body: RequestBody) -> Self {
        let state = ReplayState {
            body,
            buffered: Some(Vec::new()),
            remaining: MAX_BUFFERED_BYTES,
            attempts: 0,
            is_active: false,
            waker: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Starts the first attempt, or the next one after [`Self::end_attempt`].
    pub(super) fn start_attempt(&self) -> ReplayBody {
        let mut state = self.state();
        state.attempts += 1;
        state.is_active = true;
        ReplayBody {
            buffer: self.clone(),
            replayed: state.buffered.clone().unwrap_or_default().into_iter(),
            attempt: state.attempts,
        }
    }

    /// Ends the current attempt's body. Returns whether the RPC can be replayed again.
    pub(super) fn end_attempt(&self) -> bool {
        let mut state = self.state();
        state.is_active = false;
        // Wake the old attempt so that it ends and releases its connection. New data will wake
        // another task.
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        state.buffered.is_some() && state.attempts < MAX_ATTEMPTS
    }

    /// Discards the buffer, which disables failover.
    pub(super) fn discard(&self) {
        self.state().buffered = None;
    }

    fn state(&self) -> MutexGuard<'_, ReplayState> {
        self.0.lock()
    }
}

impl ReplayState {
    fn poll_body(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        match &polled {
            Poll::Pending => self.waker = Some(context.waker().clone()),
            Poll::Ready(Some(Ok(frame))) => self.record(frame.data_ref()),
            Poll::Ready(Some(Err(_)) | None) => self.buffered = None,
        }
        polled
    }

    fn record(&mut self, bytes: Option<&Bytes>) {
        let buffered = self.buffered.take();
        if let (Some(mut buffered), Some(bytes)) = (buffered, bytes)
            && bytes.len() <= self.remaining
        {
            self.remaining -= bytes.len();
            buffered.push(bytes.clone());
            self.buffered = Some(buffered);
        }
    }
}

impl Body for ReplayBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        if let Some(bytes) = self.replayed.next() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let mut state = self.buffer.state();
        if state.is_active && state.attempts == self.attempt {
            state.poll_body(context)
        } else {
            Poll::Ready(None)
        }
    }
}
