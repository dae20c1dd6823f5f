//! The receiving half of a stream as an HTTP body. Consuming data releases flow control capacity.

use super::bulk::StreamMeter;
use super::flow_control::{Inbox, InboxRef, Inboxes};
use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

/// The data that a stream may hold beyond its window.
const MAX_FIRST_FRAME: usize = 2 * 1024;

/// The body of an HTTP/2 stream: data, then trailers.
#[derive(Debug)]
pub struct RecvBody {
    /// A small frame that came with the head.
    first: Option<Bytes>,
    /// `None` if nothing follows that, as in most requests.
    inbox: Option<Inbox>,
    data_ended: bool,
    pub(super) meter: StreamMeter,
}

impl RecvBody {
    /// Wraps a stream of the connection that `inboxes` belongs to.
    pub(crate) fn new(mut stream: RecvStream, inboxes: &Arc<Inboxes>) -> Self {
        Self {
            first: take_small_frame(&mut stream),
            inbox: (!stream.is_end_stream()).then(|| Inbox::new(stream, inboxes.clone())),
            data_ended: false,
            meter: StreamMeter::default(),
        }
    }

    /// Returns the stream's unread data, unless all of it came with the head.
    pub(crate) fn inbox(&self) -> Option<InboxRef> {
        self.inbox.as_ref().map(Inbox::downgrade)
    }

    /// Receives the next data, or `None` after the sender has closed its half.
    pub fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let Some(inbox) = &self.inbox else {
            return Poll::Ready(None);
        };
        let data = ready!(inbox.poll_data(context)?);
        self.meter.count(data.as_ref().map_or(0, Bytes::len));
        Poll::Ready(data.map(Ok))
    }
}

fn take_small_frame(stream: &mut RecvStream) -> Option<Bytes> {
    if (1..=MAX_FIRST_FRAME).contains(&stream.flow_control().used_capacity())
        && let Poll::Ready(Some(Ok(frame))) =
            stream.poll_data(&mut Context::from_waker(Waker::noop()))
    {
        stream.flow_control().release_capacity(frame.len()).ok();
        return Some(frame);
    }
    None
}

impl Body for RecvBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.data_ended {
            match ready!(self.poll_bytes(context)) {
                Some(data) => return Poll::Ready(Some(data.map(Frame::data))),
                None => self.data_ended = true,
            }
        }
        let Some(inbox) = &self.inbox else {
            return Poll::Ready(None);
        };
        match ready!(inbox.poll_trailers(context)) {
            Ok(Some(trailers)) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Ok(None) => Poll::Ready(None),
            Err(error) => Poll::Ready(Some(Err(error))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.inbox.as_ref().is_none_or(Inbox::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if self.is_end_stream() {
            SizeHint::with_exact(0)
        } else {
            SizeHint::default()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::transport::{ClientKind, Connection, ServerKind, serve};
    use http::{Request, Response};
    use http_body_util::BodyExt;
    use proxy_core::config::HttpLimits;
    use proxy_core::testing::apps::TEST_TIMEOUT;
    use proxy_core::util::drain::Drain;
    use proxy_core::util::supervise;
    use tokio::sync::Barrier;

    #[tokio::test]
    async fn more_small_frames_than_h2_would_hold_can_stay_unread() {
        const STALLED: usize = 12;
        const FRAMES: usize = 16_000;
        let (client_io, server_io) = tokio::io::duplex(64 * 1024);
        let (tasks, drain, limits) = (
            supervise::tasks().0,
            Drain::default(),
            HttpLimits::default(),
        );
        let all_sent = Arc::new(Barrier::new(STALLED + 1));
        let content = Bytes::from_iter((0..=250).cycle().take(FRAMES));
        let handler = |mut stream: crate::transport::ServerStream| {
            let (all_sent, content) = (&all_sent, &content);
            async move {
                all_sent.wait().await;
                let body = stream.request.into_body().collect().await.unwrap();
                assert!(body.to_bytes() == content);
                stream
                    .respond
                    .stream
                    .send_response(Response::new(()), true)
                    .unwrap();
            }
        };
        let (client, never) = (ClientKind::Edge, std::future::pending());
        let serving = serve(
            server_io,
            None,
            client,
            limits,
            drain.guard(),
            never,
            handler,
        );
        let sending = async {
            let connection = Connection::open(client_io, ServerKind::Other, &limits, &tasks).await;
            let lease = connection.unwrap().lease().unwrap();
            let mut responses = Vec::new();
            for _ in 0..=STALLED {
                let request = Request::post("http://a/").body(()).unwrap();
                let (response, stream) = lease.send().send_request(request, false).unwrap();
                let mut sender = crate::transport::sender::Sender::new(stream);
                for end in 1..=FRAMES {
                    sender
                        .send_data(content.slice(end - 1..end), end == FRAMES)
                        .unwrap();
                }
                sender.sent().await;
                responses.push(response);
            }
            futures_util::future::try_join_all(responses).await.unwrap();
        };
        tokio::select! {
            result = serving => panic!("the connection closed: {result:?}"),
            result = tokio::time::timeout(3 * TEST_TIMEOUT, sending) => result.unwrap(),
        }
    }
}
