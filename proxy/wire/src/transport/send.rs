//! Sends an HTTP body on a stream, as fast as flow control allows.

use super::bulk::StreamMeter;
use super::sender::Sender;
use super::server::{QueuedHead, QueuedHeads};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::{Reason, SendStream};
use http_body::{Body, Frame};
use proxy_core::util::memory::StallAccount;
use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A first frame up to this size is queued at once, because it fits the window of a new stream.
const MAX_EAGER_FRAME: usize = 16 * 1024;

/// The reason why a body was not sent completely.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendBodyError {
    /// The peer does not want the rest.
    #[error("the stream was reset: {0}")]
    Reset(Reason),
    /// The stream or its connection is gone.
    #[error("the stream failed: {0}")]
    Stream(#[from] h2::Error),
    /// The body itself failed. The peer gets the data up to that point, and then a reset.
    #[error("the body ended early: {0}")]
    Body(String),
}

/// A body that is being sent. It can move to another task between polls.
pub(crate) struct SendBody<B> {
    sender: Sender,
    /// Set until the first poll. Most responses end in that, and need no tracking.
    heads: Option<QueuedHeads>,
    head: Option<QueuedHead>,
    body: B,
    /// The reason of the reset if the body fails for a reason other than a reset.
    default_reason: Reason,
    /// A small first frame, until the body has been polled once more.
    eager: Option<Bytes>,
    /// Data that waits for flow control.
    rest: Bytes,
    last: bool,
    is_first: bool,
    done: bool,
    failure: Option<Box<BodyFailure>>,
}

/// A reset that waits until the data before it has left.
struct BodyFailure {
    sent: BoxFuture<'static, ()>,
    reason: Reason,
    message: String,
}

impl<B> std::fmt::Debug for SendBody<B> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_tuple("SendBody").field(&self.sender).finish()
    }
}

impl<B> SendBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Error + 'static,
{
    /// Sends all of `body`. If the body fails, the stream is reset for the same reason as the
    /// body's own stream, or else for the reason `default_reason`.
    pub(crate) fn new(stream: SendStream<Bytes>, body: B, default_reason: Reason) -> Self {
        Self {
            sender: Sender::new(stream),
            heads: None,
            head: None,
            body,
            default_reason,
            eager: None,
            rest: Bytes::new(),
            last: false,
            is_first: true,
            done: false,
            failure: None,
        }
    }

    /// Counts the body's bytes with `meter`.
    pub(crate) fn metered(mut self, meter: &StreamMeter) -> Self {
        self.sender.meter = meter.clone();
        self
    }

    /// Counts the stream in `account` while it is stalled.
    pub(crate) fn charged_to(mut self, account: Option<StallAccount>) -> Self {
        self.sender.account = account;
        self
    }

    /// Makes a reset wait for the response's head. Poll the body before its connection.
    pub(crate) fn after_head(mut self, heads: QueuedHeads) -> Self {
        self.heads = Some(heads);
        self
    }

    fn track_head(&mut self) {
        if let Some(heads) = self.heads.take() {
            self.head = Some(heads.track(self.sender.stream.stream_id()));
        }
    }

    /// Resets the stream if its data waits for flow control. Returns whether it has.
    pub(crate) fn reset_if_blocked(&mut self) -> bool {
        let is_blocked = !self.rest.is_empty() || self.failure.is_some();
        if is_blocked {
            self.sender.stream.send_reset(self.default_reason);
        }
        is_blocked
    }

    fn send_data(&mut self, data: Bytes, last: bool) -> Result<(), h2::Error> {
        self.done = last;
        if last {
            // No reset can follow, so the frame needs no guard.
            self.sender.stream.send_data(data, true)
        } else {
            self.sender.send_data(data, false)
        }
    }

    fn poll_rest(&mut self, context: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        while !self.rest.is_empty() {
            let count = ready!(self.sender.poll_capacity(context, self.rest.len()))?;
            let piece = self.rest.split_to(count);
            self.send_data(piece, self.last && self.rest.is_empty())?;
        }
        Poll::Ready(Ok(()))
    }

    fn send_frame(&mut self, frame: Frame<Bytes>) -> Result<(), h2::Error> {
        let data = match frame.into_trailers() {
            Ok(trailers) => {
                self.done = true;
                return self.sender.stream.send_trailers(trailers);
            }
            Err(frame) => frame.into_data().unwrap_or_default(),
        };
        let last = self.body.is_end_stream();
        let fits = std::mem::take(&mut self.is_first) && data.len() <= MAX_EAGER_FRAME;
        if last && (fits || data.is_empty()) {
            return self.send_data(data, true);
        }
        if fits {
            self.eager = Some(data);
        } else {
            (self.rest, self.last) = (data, last);
        }
        Ok(())
    }

    /// Queues the small first frame. If trailers follow at once, as in a unary RPC, no reset can
    /// follow, and the frame needs no guard.
    fn send_eager(&mut self, has_trailers: bool) -> Result<(), h2::Error> {
        match self.eager.take() {
            Some(data) if has_trailers => self.sender.stream.send_data(data, false),
            Some(data) => self.sender.send_data(data, false),
            None => Ok(()),
        }
    }

    fn fail(&mut self, error: &B::Error) {
        self.track_head();
        self.failure = Some(Box::new(BodyFailure {
            sent: Box::pin(self.sender.sent()),
            reason: reset_reason(error).unwrap_or(self.default_reason),
            message: error.to_string(),
        }));
    }
}

impl<B> Future for SendBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Error + 'static,
{
    type Output = Result<(), SendBodyError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        loop {
            if let Some(failure) = &mut this.failure {
                if this
                    .head
                    .as_ref()
                    .is_some_and(|head| head.poll_written(context).is_pending())
                {
                    let reason = ready!(this.sender.stream.poll_reset(context))?;
                    return Poll::Ready(Err(SendBodyError::Reset(reason)));
                }
                ready!(failure.sent.as_mut().poll(context));
                this.sender.stream.send_reset(failure.reason);
                return Poll::Ready(Err(SendBodyError::Body(std::mem::take(
                    &mut failure.message,
                ))));
            }
            if this.poll_rest(context)?.is_pending() {
                this.track_head();
                return Poll::Pending;
            }
            if this.done {
                return Poll::Ready(Ok(()));
            }
            let next = Pin::new(&mut this.body).poll_frame(context);
            this.send_eager(matches!(&next, Poll::Ready(Some(Ok(frame))) if frame.is_trailers()))?;
            match next {
                Poll::Ready(Some(Ok(frame))) => this.send_frame(frame)?,
                Poll::Ready(Some(Err(error))) => this.fail(&error),
                Poll::Ready(None) => this.send_data(Bytes::new(), true)?,
                Poll::Pending => {
                    this.track_head();
                    // A peer that cancels must not have to wait until the body continues.
                    let reason = ready!(this.sender.stream.poll_reset(context))?;
                    return Poll::Ready(Err(SendBodyError::Reset(reason)));
                }
            }
        }
    }
}

/// Returns the reason for which a body's own stream was reset.
fn reset_reason(error: &(dyn Error + 'static)) -> Option<Reason> {
    let error = error.source()?.downcast_ref::<h2::Error>()?;
    error.reason().filter(|_| error.is_reset())
}
