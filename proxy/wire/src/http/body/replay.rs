//! Request body buffering for retries. A small body is retained so that it can be replayed.

use super::{Body, BodyError};
use bytes::Bytes;
use http_body::{Body as _, Frame};
use parking_lot::{Mutex, MutexGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// A larger body is sent only once.
const MAX_BUFFERED: usize = 64 * 1024;

/// One reader of a buffered body. Only the latest reader may proceed, because an earlier one would
/// steal its frames and wakeups.
#[derive(Debug)]
pub struct RetryBody {
    shared: Arc<Mutex<SharedBuffer>>,
    attempt: usize,
    position: usize,
}

#[derive(Debug)]
struct SharedBuffer {
    source: Body,
    /// The attempt number of the latest reader.
    latest: usize,
    waker: Option<Waker>,
    frames: Vec<BufferedFrame>,
    size: usize,
    /// Whether the body exceeded the limit, which ends buffering.
    too_large: bool,
    /// Whether further replays have been ruled out.
    released: bool,
    /// Whether the last poll found no frame.
    is_starved: bool,
    ended: bool,
    failed: bool,
}

#[derive(Debug, Clone)]
enum BufferedFrame {
    Data(Bytes),
    Trailers(http::HeaderMap),
}

impl BufferedFrame {
    fn into_frame(self) -> Frame<Bytes> {
        match self {
            Self::Data(data) => Frame::data(data),
            Self::Trailers(trailers) => Frame::trailers(trailers),
        }
    }
}

impl RetryBody {
    /// Wraps a body that has not been read yet.
    pub fn new(source: Body) -> Self {
        Self {
            shared: Arc::new(Mutex::new(SharedBuffer {
                source,
                latest: 0,
                waker: None,
                frames: Vec::new(),
                size: 0,
                too_large: false,
                released: false,
                is_starved: false,
                ended: false,
                failed: false,
            })),
            attempt: 0,
            position: 0,
        }
    }

    /// Returns whether the body can still be replayed from the start.
    pub fn is_replayable(&self) -> bool {
        let shared = self.shared();
        !shared.too_large && !shared.released && !shared.failed
    }

    /// Returns whether the client has sent the entire body.
    pub fn is_fully_received(&self) -> bool {
        let shared = self.shared();
        shared.ended || shared.source.is_end_stream()
    }

    /// Returns whether the latest reader waits for the client.
    pub fn awaits_client(&self) -> bool {
        self.shared().is_starved
    }

    /// Rules out further replays. The buffer is freed once the latest reader has consumed it.
    pub fn release(&self) {
        self.shared().released = true;
    }

    /// Returns the body for a new attempt. The previous attempt's body fails with an error.
    pub fn body(&self) -> Body {
        let mut shared = self.shared();
        shared.latest += 1;
        shared.is_starved = false;
        if let Some(waker) = shared.waker.take() {
            waker.wake();
        }
        Body::replay(Self {
            shared: self.shared.clone(),
            attempt: shared.latest,
            position: 0,
        })
    }

    pub(in crate::http) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let position = self.position;
        let mut shared = self.shared.lock();
        if self.attempt != shared.latest {
            return Poll::Ready(Some(Err(BodyError::Superseded)));
        }
        if let Some(buffered) = shared.frames.get(position) {
            let frame = buffered.clone().into_frame();
            self.position += 1;
            return Poll::Ready(Some(Ok(frame)));
        }
        if shared.released {
            shared.frames = Vec::new();
        }
        if shared.ended {
            return Poll::Ready(None);
        }
        let frame = Pin::new(&mut shared.source).poll_frame(context);
        shared.is_starved = frame.is_pending();
        let Poll::Ready(frame) = frame else {
            shared.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        match &frame {
            Some(Ok(frame)) => shared.buffer(frame),
            Some(Err(_)) => shared.failed = true,
            None => shared.ended = true,
        }
        self.position = shared.frames.len();
        Poll::Ready(frame)
    }

    pub(in crate::http) fn is_end_stream(&self) -> bool {
        let shared = self.shared();
        self.position >= shared.frames.len() && (shared.ended || shared.source.is_end_stream())
    }

    fn shared(&self) -> MutexGuard<'_, SharedBuffer> {
        self.shared.lock()
    }
}

impl SharedBuffer {
    fn buffer(&mut self, frame: &Frame<Bytes>) {
        if self.too_large || self.released {
            return;
        }
        if let Some(data) = frame.data_ref() {
            self.size += data.len();
            if self.size > MAX_BUFFERED {
                self.too_large = true;
                self.frames = Vec::new();
                return;
            }
            self.frames.push(BufferedFrame::Data(data.clone()));
        } else if let Some(trailers) = frame.trailers_ref() {
            self.frames.push(BufferedFrame::Trailers(trailers.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::transport::RecvBody;
    use http_body_util::BodyExt;
    use proxy_core::testing::apps::{TEST_TIMEOUT, eventually};

    async fn read(replay: &RetryBody) -> Bytes {
        replay.body().collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn only_a_small_body_is_replayable() {
        let small = RetryBody::new(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(&small).await, "small");
        assert!(small.is_replayable());
        assert_eq!(read(&small).await, "small");
        let large = RetryBody::new(Body::full(Bytes::from(vec![0; MAX_BUFFERED + 1])));
        assert_eq!(read(&large).await.len(), MAX_BUFFERED + 1);
        assert!(!large.is_replayable());
    }

    /// Returns a streaming body and its sender.
    async fn streaming_body() -> (h2::SendStream<Bytes>, Body) {
        let (client_io, server_io) = tokio::io::duplex(MAX_BUFFERED);
        let opened = tokio::join!(
            h2::client::handshake(client_io),
            h2::server::handshake(server_io)
        );
        let ((mut client, connection), mut server) = (opened.0.unwrap(), opened.1.unwrap());
        tokio::spawn(connection);
        let request = http::Request::post("http://a/").body(()).unwrap();
        let (_, sending) = client.send_request(request, false).unwrap();
        let (request, respond) = server.accept().await.unwrap().unwrap();
        tokio::spawn(async move {
            // Drives the connection until the test ends.
            server.accept().await;
            drop((client, respond));
        });
        let receive = RecvBody::new(request.into_body(), &Arc::default());
        (sending, Body::http2(receive))
    }

    #[tokio::test]
    async fn superseded_reader_fails_without_stealing_frames() {
        let (mut sending, source) = streaming_body().await;
        let replay = RetryBody::new(source);
        let mut before = replay.body();
        let earlier = tokio::spawn(async move {
            let first = before.frame().await;
            (first, before.frame().await, before)
        });
        sending
            .send_data(Bytes::from_static(b"one"), false)
            .unwrap();
        eventually("a waiting reader", || {
            replay.shared().waker.is_some() && replay.shared().frames.len() == 1
        })
        .await;
        let retry = replay.body();
        let earlier = tokio::time::timeout(TEST_TIMEOUT, earlier).await;
        let (first, second, mut before) = earlier
            .expect("the superseded reader is still waiting")
            .unwrap();
        assert_eq!(first.unwrap().unwrap().into_data().unwrap(), "one");
        assert!(matches!(second, Some(Err(BodyError::Superseded))));

        let reading = tokio::spawn(retry.collect());
        eventually("a waiting reader", || replay.shared().waker.is_some()).await;
        assert!(before.frame().await.unwrap().is_err());
        sending.send_data(Bytes::from_static(b"two"), true).unwrap();
        let collected = tokio::time::timeout(TEST_TIMEOUT, reading).await;
        let collected = collected.expect("the reader was not woken");
        assert_eq!(collected.unwrap().unwrap().to_bytes(), "onetwo");
    }

    #[tokio::test]
    async fn released_body_is_still_read_to_its_end() {
        let replay = RetryBody::new(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(&replay).await, "small");
        let retry = replay.body();
        replay.release();
        assert_eq!(retry.collect().await.unwrap().to_bytes(), "small");
        assert!(!replay.is_replayable());
        assert!(replay.shared().frames.is_empty());
    }
}
