//! The gRPC server for streams of reports. Every proxy has two of them, so they use a
//! [`MessageReader`] in place of the generated server and its buffers.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap, Request, Response};
use http_body::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

use super::frames::{frame, grpc_response};
use super::message_reader::MessageReader;

/// Fits a report from an Envoy with tens of thousands of clusters, or a native proxy's full table
/// of flows with the reports of all its taps.
const MAX_REPORT_BYTES: usize = 4 << 20;
/// A response and the final status.
const RESPONSE_BUFFER: usize = 2;

/// Boxed, because a channel allocates space for 32 items at once.
type QueuedResponse = Box<Result<Bytes, Status>>;

/// A service whose only method receives a stream of reports.
pub(crate) trait ReportHandler: Clone + Send + 'static {
    const SERVICE: &'static str;
    const METHOD: &'static str;

    /// Authorizes a stream and starts its task. The response headers wait for this.
    fn open(
        self,
        extensions: Extensions,
        reports: MessageReader,
        responses: ResponseSender,
    ) -> impl Future<Output = Result<(), Status>> + Send;
}

/// Decodes a report.
pub(crate) fn decode_report<T: Message + Default>(message: BytesMut) -> Result<T, Status> {
    T::decode(message).map_err(|error| Status::invalid_argument(format!("invalid report: {error}")))
}

/// A reporting service, for tonic's router.
#[derive(Debug, Clone)]
pub struct ReportServer<H>(pub(crate) H);

impl<H: ReportHandler> NamedService for ReportServer<H> {
    const NAME: &'static str = H::SERVICE;
}

impl<H: ReportHandler> Service<Request<Body>> for ReportServer<H> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let handler = self.0.clone();
        Box::pin(async move {
            Ok(open(handler, request)
                .await
                .unwrap_or_else(Status::into_http))
        })
    }
}

async fn open<H: ReportHandler>(
    handler: H,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    if !path.split('/').eq(["", H::SERVICE, H::METHOD]) {
        return Err(Status::unimplemented(format!("{path} is not implemented")));
    }
    if head
        .headers
        .get("grpc-encoding")
        .is_some_and(|it| it != "identity")
    {
        return Err(Status::unimplemented(
            "compression is not supported; send uncompressed reports",
        ));
    }
    let (sender, queue) = mpsc::channel(RESPONSE_BUFFER);
    let reports = MessageReader::new(body, MAX_REPORT_BYTES);
    handler
        .open(head.extensions, reports, ResponseSender(sender))
        .await?;
    Ok(grpc_response(Body::new(ResponseQueue(Some(queue)))))
}

/// The sender of a stream's responses. Dropping it closes the stream with the status `OK`.
#[derive(Debug)]
pub(crate) struct ResponseSender(mpsc::Sender<QueuedResponse>);

impl ResponseSender {
    /// Queues a response. Fails if the client has closed the stream.
    pub(crate) async fn send(&self, response: &impl Message) -> Result<(), Status> {
        let sent = self.0.send(Box::new(Ok(frame(response)))).await;
        sent.map_err(|_| Status::cancelled("the client has closed the stream"))
    }

    /// Closes the stream. A client that is not reading may miss the status.
    pub(crate) fn close(self, status: Status) {
        drop(self.0.try_send(Box::new(Err(status))));
    }
}

/// The response body. `None` after the trailers.
struct ResponseQueue(Option<mpsc::Receiver<QueuedResponse>>);

impl http_body::Body for ResponseQueue {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(queue) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let status = match ready!(queue.poll_recv(context)).map(|it| *it) {
            Some(Ok(data)) => return Poll::Ready(Some(Ok(Frame::data(data)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        let written = status.add_header(&mut trailers);
        Poll::Ready(Some(written.map(|()| Frame::trailers(trailers))))
    }
}
