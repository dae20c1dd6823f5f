//! An answer on its way back. Where its controller goes away before it has said anything, another one is asked. Later it ends with
//! a gRPC status that says so, so that the client opens its stream again and comes to another controller.

use super::failover::{PendingCall, StartedResponse};
use super::upstream::ControllerConnection;
use ::http::{HeaderMap, Response};
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Code, Status};

/// Where gRPC says how a call has ended.
const GRPC_STATUS: &str = "grpc-status";

/// A body that is passed on frame by frame, in the client's pace.
pub(super) struct RelayedBody {
    source: UpstreamBody,
    /// Others are asked, for the source had no answer.
    failover: Option<FailoverFuture>,
    /// Whether the call's status has been passed on.
    status_sent: bool,
    finished: bool,
    /// The call counts as long as this lives.
    _permit: OwnedSemaphorePermit,
}

type FailoverFuture = Pin<Box<dyn Future<Output = Result<StartedResponse, Status>> + Send>>;

/// One controller's answer, watched: once its connection has ended it is over.
struct UpstreamBody {
    body: Incoming,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// What is said where the controller says nothing.
    close_reason: String,
    /// What others can be asked, until something of the answer is passed on.
    retryable: Option<PendingCall>,
    /// It ends with the last who has it, and all calls on it do.
    connection: ControllerConnection,
}

impl UpstreamBody {
    fn new(body: Incoming, call: PendingCall, connection: ControllerConnection) -> Self {
        Self {
            body,
            closed: Box::pin(connection.closed.clone().cancelled_owned()),
            close_reason: connection.close_reason(),
            retryable: Some(call),
            connection,
        }
    }

    /// Turns to others where the call ends here, by this frame or by none, without an answer.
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

    /// Why the call ends, where nobody else had an answer either.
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
    /// Passes an answer on.
    pub(super) fn into_response(
        started: StartedResponse,
        permit: OwnedSemaphorePermit,
    ) -> Response<tonic::body::Body> {
        let StartedResponse {
            call,
            connection,
            response,
        } = started;
        let relayed = |body| Self {
            source: UpstreamBody::new(body, call, connection),
            failover: None,
            status_sent: false,
            finished: false,
            _permit: permit,
        };
        response.map(|body| tonic::body::Body::new(relayed(body)))
    }

    /// The end, once: with a status if there was none yet.
    fn finish(&mut self, status: &Status) -> Option<Frame<Bytes>> {
        let needs_status = !std::mem::replace(&mut self.finished, true) && !self.status_sent;
        needs_status.then(|| Frame::trailers(trailers(status)))
    }
}

/// What another controller may do better.
fn unavailable_status(frame: &Frame<Bytes>) -> Option<Status> {
    let status = Status::from_header_map(frame.trailers_ref()?)?;
    (status.code() == Code::Unavailable).then_some(status)
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // The reason holds something that no header can; the code alone says enough.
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
                    // Its head says what the first one's said.
                    Ok(StartedResponse {
                        call,
                        connection,
                        response,
                    }) => self.source = UpstreamBody::new(response.into_body(), call, connection),
                    Err(last) => {
                        let status = self.source.final_status(last);
                        return Poll::Ready(self.finish(&status).map(Ok));
                    }
                }
            }
            // What has come is passed on before the end is told.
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
        match self.status_sent {
            true => self.source.body.size_hint(),
            false => SizeHint::default(),
        }
    }
}
