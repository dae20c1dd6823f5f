//! Limits on the size of a request body, and on the pauses of a backend.

use super::{Body, BodyError};
use crate::http::failure::{ExchangeError, Failure};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

type BodyFrame = Option<Result<Frame<Bytes>, BodyError>>;

/// A request extension: the limits that apply until the response begins.
#[derive(Debug, Clone)]
pub struct RequestLimits {
    read_timeout: Option<Duration>,
    send_timeout: Option<Duration>,
    /// The state of the request body, and when it was entered.
    upload: Arc<Mutex<(UploadState, Instant)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadState {
    WaitingForBackend,
    WaitingForClient,
    Sent,
    TooLarge,
}

impl RequestLimits {
    /// Starts to observe the request's body, if it has one, and fails it after `max_bytes`.
    pub fn new(
        body: Option<&mut Body>,
        max_bytes: Option<u64>,
        read_timeout: Option<Duration>,
        send_timeout: Option<Duration>,
    ) -> Self {
        let upload = Arc::new(Mutex::new((UploadState::Sent, Instant::now())));
        if let Some(body) = body.filter(|it| !it.is_end_stream()) {
            upload.lock().0 = UploadState::WaitingForBackend;
            body.adapt(|source| LimitedUpload {
                source,
                remaining: max_bytes.unwrap_or(u64::MAX),
                state: upload.clone(),
            });
        }
        Self {
            read_timeout,
            send_timeout,
            upload,
        }
    }

    /// Runs one attempt, until the backend has paused for too long.
    pub async fn enforce<T>(
        &self,
        attempt: impl Future<Output = Result<T, ExchangeError>>,
    ) -> Result<T, ExchangeError> {
        let result = tokio::select! {
            biased;
            result = attempt => result,
            () = self.timed_out() => Err(Failure::Timeout.into()),
        };
        if self.upload.lock().0 == UploadState::TooLarge {
            return Err(Failure::BodyTooLarge.into());
        }
        result
    }

    /// Needs no waker, because no change of state can time out before the next check.
    async fn timed_out(&self) {
        let Some(shortest) = self.read_timeout.into_iter().chain(self.send_timeout).min() else {
            return pending().await;
        };
        let started = Instant::now();
        loop {
            let (state, since) = *self.upload.lock();
            let timeout = match state {
                UploadState::WaitingForBackend => self.send_timeout,
                UploadState::Sent => self.read_timeout,
                UploadState::WaitingForClient | UploadState::TooLarge => None,
            };
            let (deadline, now) = (timeout.map(|it| since.max(started) + it), Instant::now());
            if deadline.is_some_and(|it| it <= now) {
                return;
            }
            let next_check = now + shortest;
            sleep_until(deadline.map_or(next_check, |it| it.min(next_check))).await;
        }
    }
}

/// A request body that reports its progress.
#[derive(Debug)]
struct LimitedUpload {
    source: Body,
    remaining: u64,
    state: Arc<Mutex<(UploadState, Instant)>>,
}

impl http_body::Body for LimitedUpload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<BodyFrame> {
        // A later poll must not find the end of a body that has lost a frame.
        if self.state.lock().0 == UploadState::TooLarge {
            return Poll::Ready(Some(Err(BodyError::TooLarge)));
        }
        let mut frame = Pin::new(&mut self.source).poll_frame(context);
        let state = match &frame {
            Poll::Pending => UploadState::WaitingForClient,
            Poll::Ready(Some(Ok(data))) if data.is_data() => {
                match self.remaining.checked_sub(super::data_len(data)) {
                    None => {
                        frame = Poll::Ready(Some(Err(BodyError::TooLarge)));
                        UploadState::TooLarge
                    }
                    Some(_) if self.source.is_end_stream() => UploadState::Sent,
                    Some(remaining) => {
                        self.remaining = remaining;
                        UploadState::WaitingForBackend
                    }
                }
            }
            Poll::Ready(_) => UploadState::Sent,
        };
        *self.state.lock() = (state, Instant::now());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream() && self.state.lock().0 != UploadState::TooLarge
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}

/// A response body that fails if its source pauses for too long. The time for which the client
/// does not read is no pause.
#[derive(Debug)]
pub struct PauseLimitedBody {
    source: Body,
    timeout: Duration,
    /// Set while the source has nothing.
    timer: Option<Pin<Box<Sleep>>>,
}

impl PauseLimitedBody {
    /// Allows pauses that are shorter than `timeout`.
    pub fn new(source: Body, timeout: Duration) -> Self {
        Self {
            source,
            timeout,
            timer: None,
        }
    }
}

impl http_body::Body for PauseLimitedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<BodyFrame> {
        if let Poll::Ready(frame) = Pin::new(&mut self.source).poll_frame(context) {
            self.timer = None;
            return Poll::Ready(frame);
        }
        let timeout = self.timeout;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Some(Err(BodyError::TimedOut)))
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}
