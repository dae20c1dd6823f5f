//! The receiving half of a stream as an HTTP body: what is taken gives the sender its window back.

use super::flow_control::Unread;
use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Data, then trailers.
#[derive(Debug)]
pub struct Receive {
    stream: RecvStream,
    data_ended: bool,
    /// Where it is counted what lies in it.
    unread: Arc<Unread>,
    watched: bool,
}

impl Receive {
    /// Of a stream; `unread` is its connection's.
    pub fn new(stream: RecvStream, unread: &Arc<Unread>) -> Self {
        Self {
            stream,
            data_ended: false,
            unread: unread.clone(),
            watched: false,
        }
    }

    /// The next data. None: the sender has ended its half.
    pub fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(context)) else {
            return Poll::Ready(None);
        };
        let data = data?;
        self.stream.flow_control().release_capacity(data.len())?;
        // Most bodies are one frame, of which nothing can lie anywhere.
        if !self.watched && !self.stream.is_end_stream() {
            self.watched = true;
            self.unread.watch(self.stream.flow_control().clone());
        }
        Poll::Ready(Some(Ok(data)))
    }
}

impl Drop for Receive {
    fn drop(&mut self) {
        if self.watched {
            self.unread.forget(self.stream.stream_id());
        }
    }
}

impl Body for Receive {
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
    use crate::config::HttpLimits;
    use crate::drain::Drain;
    use crate::supervise;
    use crate::testing::apps::{LIMIT, eventually};
    use crate::transport::{Client, Connection, Server, serve};
    use http::{Request, Response};

    #[tokio::test]
    async fn thousands_of_small_messages_may_lie_unread() {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let (tasks, _) = supervise::tasks();
        let drain = Drain::default();
        let message = Bytes::from_static(b"a small message");
        let all = 20_000 * message.len();
        let never = std::future::pending();
        let serving = serve(
            far,
            Client::Workload,
            HttpLimits::default(),
            drain.work(),
            never,
            move |stream| async move {
                let (mut receive, mut respond) = (stream.request.into_body(), stream.respond);
                let come = || receive.stream.flow_control().used_capacity() == all;
                eventually("all messages", come).await;
                respond.send_response(Response::new(()), true).unwrap();
            },
        );
        tokio::spawn(serving);
        let connection = Connection::open(near, Server::Other, &HttpLimits::default(), &tasks)
            .await
            .unwrap();
        let lease = connection.lease().unwrap();
        let request = Request::post("http://a/").body(()).unwrap();
        let (response, mut send) = lease.send().send_request(request, false).unwrap();
        for _ in 0..20_000 {
            send.send_data(message.clone(), false).unwrap();
        }
        let answered = tokio::time::timeout(LIMIT, response).await;
        assert_eq!(answered.unwrap().unwrap().status(), 200);
    }
}
