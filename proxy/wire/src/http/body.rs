//! The body type of all proxied messages. A single type avoids boxing.

pub(super) mod adapter;
pub(super) mod compress;
pub(super) mod limits;
pub(super) mod replay;
pub(super) mod tee;
mod embedded_status;
pub(super) mod guard;
pub(super) mod revocation;
mod stalls;

use super::client_watch::{BodyWatch, ClientWatch};
use super::failure::Failure;
use super::h1::{Incoming, ReadError};
use super::headers::strip_identity_headers;
use crate::h1_syntax::FIELD_NAMES;
use crate::transport::{InboxRef, RecvBody, StreamLease, strip_mesh_headers};
use adapter::BodyAdapter;
use bytes::Bytes;
use futures_util::FutureExt;
use guard::{ResponseGuard, data_len};
use http::HeaderMap;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use prometheus_client::metrics::counter::Counter;
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_rules::filter::FORWARDED_FOR;
use replay::RetryBody;
use revocation::{Revocable, Revocation};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tee::TeeBody;
use tokio::sync::{mpsc, oneshot};

/// The reason why a body ended early.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The HTTP/1 connection failed.
    #[error("the HTTP/1 message was interrupted")]
    Http1(#[from] ReadError),
    /// The HTTP/2 stream failed.
    #[error("the HTTP/2 stream was interrupted")]
    Http2(#[from] h2::Error),
    /// A retry has taken over the request body.
    #[error("the request is being retried")]
    Superseded,
    /// The route timeout, or the timeout for a pause, expired.
    #[error("the route timeout expired during the response")]
    TimedOut,
    /// The request body exceeds its limit.
    #[error("the request body is too large")]
    TooLarge,
    /// The response cannot be compressed.
    #[error("the compression of the response failed")]
    Compression(#[source] std::io::Error),
    /// A policy denies the open request, or its token has expired.
    #[error("the request is no longer allowed")]
    Revoked,
}

impl BodyError {
    /// Returns whether the client aborted the exchange. The proxy resets a stream that it opened
    /// only if the request is interrupted.
    pub(super) fn is_client_abort(&self) -> bool {
        matches!(self, Self::Http2(error)
            if error.is_reset() && !error.is_remote() && !error.is_library())
    }

    /// Returns the trailers that end a gRPC response after this error. Returns `None` if the server
    /// reset the stream, because that reason is forwarded.
    fn grpc_trailers(&self) -> Option<HeaderMap> {
        let failure = match self {
            Self::Http2(error) if error.is_reset() => return None,
            Self::TimedOut => Failure::Timeout,
            Self::Revoked => Failure::Denied,
            _ => Failure::Reset,
        };
        Some(super::failure::grpc_trailers(failure, &self.to_string()))
    }
}

/// A message body, with an optional guard that lives until the body ends.
#[derive(Debug)]
pub struct Body {
    source: Source,
    /// Whether an error ends the body with a gRPC status.
    is_grpc: bool,
    strips_field_names: bool,
    strips_forged_trailers: bool,
    clears_trailers: bool,
    guard: Option<Box<ResponseGuard>>,
    /// Counts the bytes read.
    counter: Option<Counter>,
    /// Counts the bytes read for the request's flow.
    flow_counter: Option<Counter>,
    /// Set if the body comes from or goes to a gateway's client.
    watch: Option<BodyWatch>,
    /// Set if policies have admitted the body's request.
    revocation: Option<Box<Revocation>>,
}

#[derive(Debug)]
enum Source {
    Empty,
    Full(Bytes),
    Http1(Incoming),
    Http2 {
        /// Boxed, because each message is moved dozens of times.
        receive: Box<RecvBody>,
        /// The stream's share of its connection, if this proxy opened the stream.
        _lease: Option<StreamLease>,
        /// Cancels the rest of the request, which would keep an abandoned stream open.
        upload: Option<oneshot::Sender<()>>,
    },
    /// The bytes after an upgrade. There are none if the sender is dropped.
    Deferred(oneshot::Receiver<Body>),
    Replay(RetryBody),
    Tee(Box<TeeBody>),
    /// A completely buffered body.
    Buffered(mpsc::UnboundedReceiver<Frame<Bytes>>),
    Peeked(Box<Peeked>),
    /// The adapter hides the body that it reads, so this has that body's inbox.
    Adapted(Box<dyn BodyAdapter>, Option<InboxRef>),
}

/// A body whose first frame has been read ahead.
#[derive(Debug)]
struct Peeked {
    first: Option<Result<Frame<Bytes>, BodyError>>,
    rest: Body,
}

impl Body {
    /// Creates an empty body.
    pub fn empty() -> Self {
        Source::Empty.into()
    }

    /// Creates a body that contains `bytes`.
    pub fn full(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            Self::empty()
        } else {
            Source::Full(bytes).into()
        }
    }

    /// Creates a body with this content, followed by trailers.
    pub fn with_trailers(bytes: Bytes, trailers: HeaderMap) -> Self {
        let (sender, frames) = mpsc::unbounded_channel();
        for frame in [Frame::data(bytes), Frame::trailers(trailers)] {
            // Cannot fail, because the receiver is in scope.
            sender.send(frame).ok();
        }
        Self::buffered(frames)
    }

    /// Creates a body that reads from an HTTP/2 stream.
    pub fn http2(stream: RecvBody) -> Self {
        Self::from_stream(stream, None, None)
    }

    /// Creates a body that reads from a stream that this proxy opened.
    pub(super) fn http2_response(
        stream: RecvBody,
        lease: StreamLease,
        upload: Option<oneshot::Sender<()>>,
    ) -> Self {
        Self::from_stream(stream, Some(lease), upload)
    }

    fn from_stream(
        receive: RecvBody,
        lease: Option<StreamLease>,
        upload: Option<oneshot::Sender<()>>,
    ) -> Self {
        if receive.is_end_stream() {
            return Self::empty();
        }
        Source::Http2 {
            receive: Box::new(receive),
            _lease: lease,
            upload,
        }
        .into()
    }

    pub(super) fn http1(incoming: Incoming) -> Self {
        Source::Http1(incoming).into()
    }

    pub(super) fn deferred(body: oneshot::Receiver<Body>) -> Self {
        Source::Deferred(body).into()
    }

    pub(super) fn replay(replay: RetryBody) -> Self {
        Source::Replay(replay).into()
    }

    pub(super) fn tee(tee: TeeBody) -> Self {
        Source::Tee(Box::new(tee)).into()
    }

    pub(super) fn buffered(frames: mpsc::UnboundedReceiver<Frame<Bytes>>) -> Self {
        Source::Buffered(frames).into()
    }

    /// Waits for the first frame or the timeout. A body that ends without data becomes an empty
    /// body.
    pub(super) async fn peek(mut self, timeout: Duration) -> Self {
        let Ok(first) = tokio::time::timeout(timeout, self.frame()).await else {
            return self;
        };
        let is_empty = |frame: &Frame<Bytes>| frame.data_ref().is_some_and(Bytes::is_empty);
        match first {
            None => Self::empty(),
            Some(Ok(frame)) if is_empty(&frame) && self.is_end_stream() => Self::empty(),
            first => Source::Peeked(Box::new(Peeked { first, rest: self })).into(),
        }
    }

    /// Returns the trailers if the body has no data and has arrived completely. Does not wait.
    pub fn peek_trailers(&mut self) -> Option<&HeaderMap> {
        if let Some(Some(first)) = self.frame().now_or_never() {
            let rest = std::mem::replace(self, Self::empty());
            let first = Some(first);
            *self = Source::Peeked(Box::new(Peeked { first, rest })).into();
        }
        let Source::Peeked(peeked) = &self.source else {
            return None;
        };
        peeked.first.as_ref()?.as_ref().ok()?.trailers_ref()
    }

    /// Marks the body as a gRPC response, which must end with a status even after an error.
    pub(super) fn with_grpc_status(mut self) -> Self {
        self.is_grpc = true;
        self
    }

    /// Removes [`FIELD_NAMES`] from the trailers, for a recipient that does not understand it.
    pub(super) fn strip_field_names(&mut self) {
        self.strips_field_names = true;
    }

    /// Removes trailers that assert the client's identity. Some servers merge trailers into
    /// headers.
    pub(super) fn strip_forged_trailers(&mut self) {
        self.strips_forged_trailers = true;
    }

    /// Removes all trailer fields.
    pub fn clear_trailers(&mut self) {
        self.clears_trailers = true;
    }

    fn filter_trailers(&self, trailers: &mut HeaderMap) {
        if self.clears_trailers {
            trailers.clear();
        }
        if self.strips_field_names {
            trailers.remove(FIELD_NAMES);
        }
        if self.strips_forged_trailers {
            strip_identity_headers(trailers);
            trailers.remove(FORWARDED_FOR);
        }
        if self.watch.is_some() {
            strip_mesh_headers(trailers);
        }
    }

    /// Attaches a guard that observes the body until it ends.
    pub(super) fn with_guard(mut self, guard: ResponseGuard) -> Self {
        self.guard = Some(Box::new(guard));
        self
    }

    /// Adds the body's bytes to `counter` as they are read.
    pub fn set_counter(&mut self, counter: &Counter) {
        self.counter = Some(counter.clone());
    }

    /// Counts the request of this body as in flight, and the body's bytes as they are read.
    pub fn track(&mut self, record: &mut Record, traffic: &TrafficMonitor) {
        let group = traffic.send(record).filter(|_| !self.is_end_stream());
        self.flow_counter = group.map(|group| group.client_bytes.clone());
    }

    /// Reports the body's progress to `watch`, and keeps the mesh's fields out of its trailers.
    pub fn set_watch(&mut self, watch: BodyWatch) {
        self.watch = Some(watch);
    }

    /// Returns the connection of a gateway's client that the body belongs to.
    pub(super) fn client_watch(&self) -> Option<Arc<ClientWatch>> {
        self.watch.as_ref().map(|it| it.client().clone())
    }

    /// Makes the body fail once `request` is no longer allowed.
    pub fn fail_when_revoked(&mut self, request: &Arc<impl Revocable + 'static>) {
        if !self.is_end_stream() {
            self.revocation = Some(Revocation::new(request.clone()));
        }
    }

    /// Returns whether the result of a poll must be replaced by an error. The end of a body is not.
    fn is_revoked(
        &mut self,
        frame: &Poll<Option<Result<Frame<Bytes>, BodyError>>>,
        context: &mut Context<'_>,
    ) -> bool {
        let is_open = match frame {
            Poll::Pending => true,
            Poll::Ready(frame) => frame.iter().flatten().any(Frame::is_data),
        };
        let revocation = self.revocation.as_mut().filter(|_| is_open);
        revocation.is_some_and(|it| it.on_poll(frame.is_ready(), context))
    }

    /// Replaces the content, but not the guard.
    pub fn replace_content(&mut self, bytes: Bytes) {
        self.source = Source::Full(bytes);
    }

    fn poll_source(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(match &mut self.source {
            Source::Empty => None,
            Source::Full(_) => match std::mem::replace(&mut self.source, Source::Empty) {
                Source::Full(bytes) => Some(Ok(Frame::data(bytes))),
                _ => None,
            },
            Source::Http1(incoming) => {
                let frame = ready!(incoming.poll_frame(context));
                frame.map(|frame| frame.map_err(BodyError::Http1))
            }
            Source::Http2 { receive, .. } => {
                let frame = ready!(Pin::new(receive).poll_frame(context));
                frame.map(|frame| frame.map_err(BodyError::Http2))
            }
            Source::Deferred(body) => {
                let body = ready!(body.poll_unpin(context));
                self.source = body.map_or(Source::Empty, |mut body| {
                    std::mem::replace(&mut body.source, Source::Empty)
                });
                ready!(self.poll_source(context))
            }
            Source::Replay(replay) => ready!(replay.poll_frame(context)),
            Source::Tee(tee) => ready!(tee.poll_frame(context)),
            Source::Adapted(adapter, _) => ready!(Pin::new(&mut **adapter).poll_frame(context)),
            Source::Buffered(frames) => frames.try_recv().ok().map(Ok),
            Source::Peeked(peeked) => match peeked.first.take() {
                Some(first) => Some(first),
                None => ready!(Pin::new(&mut peeked.rest).poll_frame(context)),
            },
        })
    }
}

impl From<Source> for Body {
    fn from(source: Source) -> Self {
        Self {
            source,
            is_grpc: false,
            strips_field_names: false,
            strips_forged_trailers: false,
            clears_trailers: false,
            guard: None,
            counter: None,
            flow_counter: None,
            watch: None,
            revocation: None,
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let guard = self.guard.as_mut();
        let mut frame = if guard.is_some_and(|guard| guard.poll_deadline(context)) {
            Some(Err(BodyError::TimedOut))
        } else {
            let frame = self.poll_source(context);
            let watch = self.watch.as_mut();
            if watch.is_some_and(|watch| watch.on_poll(frame.is_ready(), context)) {
                Some(Err(BodyError::TimedOut))
            } else if self.is_revoked(&frame, context) {
                Some(Err(BodyError::Revoked))
            } else {
                ready!(frame)
            }
        };
        if let Some(trailers) = frame.iter_mut().flatten().find_map(Frame::trailers_mut) {
            self.filter_trailers(trailers);
        }
        if let Some(guard) = &mut self.guard {
            guard.on_frame(frame.as_ref());
        }
        if let Some(Ok(frame)) = &frame {
            for counter in self.counter.iter().chain(&self.flow_counter) {
                counter.inc_by(data_len(frame));
            }
        }
        let trailers = match &frame {
            Some(Err(error)) if self.is_grpc => error.grpc_trailers(),
            _ => None,
        };
        let Some(mut trailers) = trailers else {
            return Poll::Ready(frame);
        };
        if self.watch.is_some() {
            strip_mesh_headers(&mut trailers);
        }
        let last = Some(Ok(Frame::trailers(trailers)));
        if let Some(guard) = &mut self.guard {
            guard.on_frame(last.as_ref());
        }
        Poll::Ready(last)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Empty => true,
            Source::Full(bytes) => bytes.is_empty(),
            Source::Http1(incoming) => incoming.is_end_stream(),
            Source::Http2 { receive, .. } => receive.is_end_stream(),
            Source::Deferred(_) => false,
            Source::Replay(replay) => replay.is_end_stream(),
            Source::Tee(tee) => tee.is_end_stream(),
            Source::Adapted(adapter, _) => adapter.is_end_stream(),
            Source::Buffered(frames) => frames.is_empty(),
            Source::Peeked(peeked) => peeked.first.is_none() && peeked.rest.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Empty => SizeHint::with_exact(0),
            Source::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Http1(incoming) => incoming.size_hint(),
            Source::Http2 { receive, .. } => receive.size_hint(),
            Source::Tee(tee) => tee.size_hint(),
            Source::Adapted(adapter, _) => adapter.size_hint(),
            Source::Deferred(_) | Source::Replay(_) | Source::Buffered(_) | Source::Peeked(_) => {
                SizeHint::default()
            }
        }
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let guard = self.guard.as_ref();
        if guard.is_some_and(|guard| !guard.complete)
            && !http_body::Body::is_end_stream(self)
            && let Some(guard) = &mut self.guard
        {
            guard.on_cancel();
        }
        if let Source::Http2 {
            receive, upload, ..
        } = &mut self.source
            && let Some(upload) = upload.take().filter(|_| !receive.is_end_stream())
        {
            // An error means that the request is complete.
            upload.send(()).ok();
        }
    }
}
