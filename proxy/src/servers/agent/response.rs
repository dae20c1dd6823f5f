//! The response body of a relayed RPC. If the controller disconnects before its first message, the
//! RPC fails over. After that, it ends with a gRPC status that makes the client reopen its stream,
//! which reaches another controller.

use super::failover::{PendingCall, StartedResponse};
use super::upstream::ControllerConnection;
use ::http::response::Parts;
use ::http::{HeaderMap, Response};
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Code, Status};

/// The trailer that holds an RPC's status code.
const GRPC_STATUS: &str = "grpc-status";

/// A body that is forwarded frame by frame, with the client's backpressure.
pub(super) struct RelayedBody {
    source: UpstreamBody,
    /// The failover in progress, if the source gave no response.
    failover: Option<FailoverFuture>,
    /// Whether the RPC's status has been forwarded.
    status_sent: bool,
    finished: bool,
    /// Counts the RPC against the concurrency limit.
    _permit: OwnedSemaphorePermit,
}

type FailoverFuture = Pin<Box<dyn Future<Output = Result<StartedResponse, Status>> + Send>>;

/// One controller's response body, which ends when its connection closes.
struct UpstreamBody {
    body: Incoming,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The status message to use if the controller sends none.
    close_reason: String,
    /// The RPC to replay, until part of the response is forwarded.
    retryable: Option<PendingCall>,
    /// Keeps the connection open. It closes, with all its RPCs, when the last handle is dropped.
    connection: ControllerConnection,
}

impl UpstreamBody {
    /// Splits a response into its head and its body.
    fn split(started: StartedResponse) -> (Parts, Self) {
        let (head, body) = started.response.into_parts();
        let body = Self {
            body,
            closed: Box::pin(started.connection.closed.clone().cancelled_owned()),
            close_reason: started.connection.close_reason(),
            retryable: Some(started.call),
            connection: started.connection,
        };
        (head, body)
    }

    /// Starts a failover if the RPC ends, with this frame or with none, before any response.
    fn try_fail_over(&mut self, frame: Option<&Frame<Bytes>>) -> Option<FailoverFuture> {
        let mut call = self.retryable.take()?;
        if let Some(frame) = frame {
            let Some(status) = unavailable_status(frame) else {
                call.commit();
                return None;
            };
            self.close_reason = status.message().to_owned();
        }
        let can_retry = call.prepare_retry();
        can_retry.then(|| Box::pin(call.fail_over(self.connection.clone())) as FailoverFuture)
    }

    /// Returns the RPC's status after failover has also failed.
    fn final_status(&self, last: Status) -> Status {
        match last.code() {
            Code::Unavailable => {
                Status::unavailable(format!("{}; {}", self.close_reason, last.message()))
            }
            _ => last,
        }
    }
}

impl RelayedBody {
    /// Builds the response that forwards `started` to the client.
    pub(super) fn into_response(
        started: StartedResponse,
        permit: OwnedSemaphorePermit,
    ) -> Response<tonic::body::Body> {
        let (head, source) = UpstreamBody::split(started);
        let relayed = Self {
            source,
            failover: None,
            status_sent: false,
            finished: false,
            _permit: permit,
        };
        Response::from_parts(head, tonic::body::Body::new(relayed))
    }

    /// Ends the body. The first call returns trailers with `status`, unless a status was forwarded.
    fn finish(&mut self, status: &Status) -> Option<Frame<Bytes>> {
        let needs_status = !std::mem::replace(&mut self.finished, true) && !self.status_sent;
        needs_status.then(|| Frame::trailers(trailers(status)))
    }
}

/// Returns a frame's UNAVAILABLE status, after which another controller may succeed.
fn unavailable_status(frame: &Frame<Bytes>) -> Option<Status> {
    let status = Status::from_header_map(frame.trailers_ref()?)?;
    (status.code() == Code::Unavailable).then_some(status)
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // The message is not a valid header value, so send only the code.
        trailers.insert(GRPC_STATUS, (status.code() as i32).into());
    }
    trailers
}

impl Body for RelayedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        while !self.finished {
            if let Some(failover) = &mut self.failover {
                let result = ready!(failover.as_mut().poll(context));
                self.failover = None;
                match result {
                    // Discard the new headers, which equal those already sent.
                    Ok(started) => self.source = UpstreamBody::split(started).1,
                    Err(last) => {
                        let status = self.source.final_status(last);
                        return Poll::Ready(self.finish(&status).map(Ok));
                    }
                }
            }
            // Forward buffered frames before reporting a closed connection.
            let frame = match Pin::new(&mut self.source.body).poll_frame(context) {
                Poll::Ready(frame) => frame.and_then(Result::ok),
                Poll::Pending => {
                    ready!(self.source.closed.as_mut().poll(context));
                    None
                }
            };
            self.failover = self.source.try_fail_over(frame.as_ref());
            if self.failover.is_none() {
                let Some(frame) = frame else {
                    let status = Status::unavailable(&self.source.close_reason);
                    return Poll::Ready(self.finish(&status).map(Ok));
                };
                self.status_sent |= frame.is_trailers();
                return Poll::Ready(Some(Ok(frame)));
            }
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.finished || (self.status_sent && self.source.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        if self.status_sent {
            self.source.body.size_hint()
        } else {
            SizeHint::default()
        }
    }
}
