//! An answer on its way back. Where its controller goes away before it has said anything, another one is asked. Later it ends with
//! a gRPC status that says so, so that the client opens its stream again and comes to another controller.

use super::failover::{Answer, Question};
use super::upstream::Connection;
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
pub(super) struct Relayed {
    source: Source,
    /// Others are asked, for the source had no answer.
    asking: Option<Asking>,
    /// Whether the call's status has been passed on.
    told: bool,
    over: bool,
    /// The call counts as long as this lives.
    _permit: OwnedSemaphorePermit,
}

type Asking = Pin<Box<dyn Future<Output = Result<Answer, Status>> + Send>>;

/// One controller's answer, watched: once its connection has ended it is over.
struct Source {
    body: Incoming,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
    /// What is said where the controller says nothing.
    why: String,
    /// What others can be asked, until something of the answer is passed on.
    unanswered: Option<Question>,
    /// It ends with the last who has it, and all calls on it do.
    connection: Connection,
}

impl Source {
    fn new(body: Incoming, question: Question, connection: Connection) -> Self {
        Self {
            body,
            ended: Box::pin(connection.ended.clone().cancelled_owned()),
            why: connection.gone(),
            unanswered: Some(question),
            connection,
        }
    }

    /// Turns to others where the call ends here, by this frame or by none, without an answer.
    fn turn(&mut self, frame: Option<&Frame<Bytes>>) -> Option<Asking> {
        let mut question = self.unanswered.take()?;
        if let Some(frame) = frame {
            let Some(refusal) = refusal(frame) else {
                question.settle();
                return None;
            };
            self.why = refusal.message().to_owned();
        }
        let again = question.may_be_asked_again();
        again.then(|| Box::pin(question.ask_others(self.connection.clone())) as Asking)
    }

    /// Why the call ends, where nobody else had an answer either.
    fn sum_up(&self, last: Status) -> Status {
        match last.code() {
            Code::Unavailable => Status::unavailable(format!("{}; {}", self.why, last.message())),
            _ => last,
        }
    }
}

impl Relayed {
    /// Passes an answer on.
    pub(super) fn answer(
        answer: Answer,
        permit: OwnedSemaphorePermit,
    ) -> Response<tonic::body::Body> {
        let Answer {
            question,
            connection,
            response,
        } = answer;
        let relayed = |body| Self {
            source: Source::new(body, question, connection),
            asking: None,
            told: false,
            over: false,
            _permit: permit,
        };
        response.map(|body| tonic::body::Body::new(relayed(body)))
    }

    /// The end, once: with a status if there was none yet.
    fn end(&mut self, status: &Status) -> Option<Frame<Bytes>> {
        let silent = !std::mem::replace(&mut self.over, true) && !self.told;
        silent.then(|| Frame::trailers(trailers(status)))
    }
}

/// What another controller may do better.
fn refusal(frame: &Frame<Bytes>) -> Option<Status> {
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

impl Body for Relayed {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        while !self.over {
            if let Some(asking) = &mut self.asking {
                let asked = ready!(asking.as_mut().poll(context));
                self.asking = None;
                match asked {
                    // Its head says what the first one's said.
                    Ok(Answer {
                        question,
                        connection,
                        response,
                    }) => self.source = Source::new(response.into_body(), question, connection),
                    Err(last) => {
                        let status = self.source.sum_up(last);
                        return Poll::Ready(self.end(&status).map(Ok));
                    }
                }
            }
            // What has come is passed on before the end is told.
            let frame = match Pin::new(&mut self.source.body).poll_frame(context) {
                Poll::Ready(frame) => frame.and_then(Result::ok),
                Poll::Pending => {
                    ready!(self.source.ended.as_mut().poll(context));
                    None
                }
            };
            self.asking = self.source.turn(frame.as_ref());
            if self.asking.is_none() {
                let Some(frame) = frame else {
                    let status = Status::unavailable(&self.source.why);
                    return Poll::Ready(self.end(&status).map(Ok));
                };
                self.told |= frame.is_trailers();
                return Poll::Ready(Some(Ok(frame)));
            }
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.over || (self.told && self.source.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self.told {
            true => self.source.body.size_hint(),
            false => SizeHint::default(),
        }
    }
}
