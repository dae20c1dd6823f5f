//! The receiving half of a stream as an HTTP body. Consuming data releases flow control capacity.

use super::bulk::StreamMeter;
use super::flow_control::UnreadBytes;
use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The body of an HTTP/2 stream: data, then trailers.
#[derive(Debug)]
pub struct RecvBody {
    stream: RecvStream,
    data_ended: bool,
    /// Tracks the unconsumed bytes of the connection.
    unread: Arc<UnreadBytes>,
    is_tracked: bool,
    pub(super) meter: StreamMeter,
}

impl RecvBody {
    /// Wraps a stream of the connection that `unread` belongs to.
    pub fn new(stream: RecvStream, unread: &Arc<UnreadBytes>) -> Self {
        Self {
            stream,
            data_ended: false,
            unread: unread.clone(),
            is_tracked: false,
            meter: StreamMeter::default(),
        }
    }

    /// Receives the next data, or `None` after the sender has closed its half.
    pub fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(context)) else {
            return Poll::Ready(None);
        };
        let data = data?;
        self.meter.count(data.len());
        self.stream.flow_control().release_capacity(data.len())?;
        // Most bodies are a single frame, which leaves nothing unconsumed to track.
        if !self.is_tracked && !self.stream.is_end_stream() {
            self.is_tracked = true;
            self.unread.track(self.stream.flow_control().clone());
        }
        Poll::Ready(Some(Ok(data)))
    }
}

impl Drop for RecvBody {
    fn drop(&mut self) {
        if self.is_tracked {
            self.unread.untrack(self.stream.stream_id());
        }
    }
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
        match ready!(self.stream.poll_trailers(context)) {
            Ok(Some(trailers)) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Ok(None) => Poll::Ready(None),
            Err(error) => Poll::Ready(Some(Err(error))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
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
    use proxy_core::config::HttpLimits;
    use proxy_core::testing::apps::{TEST_TIMEOUT, eventually};
    use proxy_core::util::drain::Drain;
    use proxy_core::util::supervise;

    #[tokio::test]
    async fn thousands_of_small_messages_can_stay_unconsumed() {
        let (client_io, server_io) = tokio::io::duplex(64 * 1024);
        let (tasks, _) = supervise::tasks();
        let drain = Drain::default();
        let message = Bytes::from_static(b"a small message");
        let total = 20_000 * message.len();
        let never = std::future::pending();
        let serving = serve(
            server_io,
            None,
            ClientKind::Workload,
            HttpLimits::default(),
            drain.guard(),
            never,
            move |stream| async move {
                let (mut receive, mut respond) = (stream.request.into_body(), stream.respond);
                let all_received = || receive.stream.flow_control().used_capacity() == total;
                eventually("all messages", all_received).await;
                respond.send_response(Response::new(()), true).unwrap();
            },
        );
        tokio::spawn(serving);
        let connection =
            Connection::open(client_io, ServerKind::Other, &HttpLimits::default(), &tasks)
                .await
                .unwrap();
        let lease = connection.lease().unwrap();
        let request = Request::post("http://a/").body(()).unwrap();
        let (response, mut send) = lease.send().send_request(request, false).unwrap();
        for _ in 0..20_000 {
            send.send_data(message.clone(), false).unwrap();
        }
        let result = tokio::time::timeout(TEST_TIMEOUT, response).await;
        assert_eq!(result.unwrap().unwrap().status(), 200);
    }
}
