//! A client's half of a call. Until the call is answered it is kept, so that another controller can be told the same.

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// What is kept of one call, in bytes. A gRPC library's first requests have a few hundred, an Envoy's up to 61 KB each.
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// How many controllers are told at most. In a cluster without a majority none has an answer, and each costs it a handshake.
const MAX_ATTEMPTS: usize = 4;

/// What the client has said and will say.
#[derive(Debug, Clone)]
pub(super) struct ReplayBuffer(Arc<Mutex<ReplayState>>);

#[derive(Debug)]
struct ReplayState {
    body: Incoming,
    /// All that was read of it. Nothing once nobody else is to be told, or it was too much, or the client has ended it.
    buffered: Option<Vec<Bytes>>,
    /// How much more may be kept.
    remaining: usize,
    /// How many controllers were told.
    attempts: usize,
    /// Whether the last of them hears more. Those before do not.
    is_active: bool,
    /// Whoever waits for the client's next words.
    waker: Option<Waker>,
}

/// It from the beginning, for one controller.
#[derive(Debug)]
pub(super) struct ReplayBody {
    buffer: ReplayBuffer,
    replayed: std::vec::IntoIter<Bytes>,
    attempt: usize,
}

impl ReplayBuffer {
    pub(super) fn new(body: Incoming) -> Self {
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

    /// For a controller: the first, or the next one after [`Self::take_back`].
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

    /// Lets who was told hear no more: the call ends there. Whether another controller may be told all of it.
    pub(super) fn end_attempt(&self) -> bool {
        let mut state = self.state();
        state.is_active = false;
        // The client's next words will wake somebody else, and a call that does not end keeps its connection.
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        state.buffered.is_some() && state.attempts < MAX_ATTEMPTS
    }

    /// No other controller will be told.
    pub(super) fn discard(&self) {
        self.state().buffered = None;
    }

    fn state(&self) -> MutexGuard<'_, ReplayState> {
        let state = self.0.lock();
        state.expect("no code panics while it reads a client's half")
    }
}

impl ReplayState {
    fn poll_body(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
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
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(bytes) = self.replayed.next() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let mut state = self.buffer.state();
        match state.is_active && state.attempts == self.attempt {
            true => state.poll_body(context),
            false => Poll::Ready(None),
        }
    }
}
