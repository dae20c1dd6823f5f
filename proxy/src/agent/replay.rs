//! A client's half of a call. Until the call is answered it is kept, so that another controller can be told the same.

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// What is kept of one call, in bytes. A gRPC library's first requests have a few hundred, an Envoy's up to 61 KB each.
const KEPT: usize = 256 << 10;

/// How many controllers are told at most. In a cluster without a majority none has an answer, and each costs it a handshake.
const LISTENERS: usize = 4;

/// What the client has said and will say.
#[derive(Debug, Clone)]
pub(super) struct Said(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    body: Incoming,
    /// All that was read of it. Nothing once nobody else is to be told, or it was too much, or the client has ended it.
    kept: Option<Vec<Bytes>>,
    /// How much more may be kept.
    room: usize,
    /// How many controllers were told.
    told: usize,
    /// Whether the last of them hears more. Those before do not.
    listens: bool,
    /// Whoever waits for the client's next words.
    waiting: Option<Waker>,
}

/// It from the beginning, for one controller.
#[derive(Debug)]
pub(super) struct Telling {
    said: Said,
    before: std::vec::IntoIter<Bytes>,
    turn: usize,
}

impl Said {
    pub(super) fn new(body: Incoming) -> Self {
        let state = State {
            body,
            kept: Some(Vec::new()),
            room: KEPT,
            told: 0,
            listens: false,
            waiting: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// For a controller: the first, or the next one after [`Self::take_back`].
    pub(super) fn tell(&self) -> Telling {
        let mut state = self.state();
        state.told += 1;
        state.listens = true;
        Telling {
            said: self.clone(),
            before: state.kept.clone().unwrap_or_default().into_iter(),
            turn: state.told,
        }
    }

    /// Lets who was told hear no more: the call ends there. Whether another controller may be told all of it.
    pub(super) fn take_back(&self) -> bool {
        let mut state = self.state();
        state.listens = false;
        // The client's next words will wake somebody else, and a call that does not end keeps its connection.
        if let Some(waiting) = state.waiting.take() {
            waiting.wake();
        }
        state.kept.is_some() && state.told < LISTENERS
    }

    /// No other controller will be told.
    pub(super) fn forget(&self) {
        self.state().kept = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let state = self.0.lock();
        state.expect("no code panics while it reads a client's half")
    }
}

impl State {
    fn read(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let read = Pin::new(&mut self.body).poll_frame(context);
        match &read {
            Poll::Pending => self.waiting = Some(context.waker().clone()),
            Poll::Ready(Some(Ok(frame))) => self.keep(frame.data_ref()),
            Poll::Ready(Some(Err(_)) | None) => self.kept = None,
        }
        read
    }

    fn keep(&mut self, bytes: Option<&Bytes>) {
        let kept = self.kept.take();
        if let (Some(mut kept), Some(bytes)) = (kept, bytes)
            && bytes.len() <= self.room
        {
            self.room -= bytes.len();
            kept.push(bytes.clone());
            self.kept = Some(kept);
        }
    }
}

impl Body for Telling {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(bytes) = self.before.next() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let mut state = self.said.state();
        match state.listens && state.told == self.turn {
            true => state.read(context),
            false => Poll::Ready(None),
        }
    }
}
