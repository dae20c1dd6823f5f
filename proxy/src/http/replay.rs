//! A request body that is kept while it is small, so that it can be sent again.

use super::body::{Body, BodyError};
use bytes::Bytes;
use http_body::{Body as _, Frame};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// What is kept of one body; a larger one is sent once.
const KEPT: usize = 64 * 1024;

/// One reading of a kept body. Only the latest goes on: an earlier one would take from it what comes, and the word that it has come.
#[derive(Debug)]
pub struct Replay {
    shared: Arc<Mutex<Shared>>,
    number: usize,
    position: usize,
}

#[derive(Debug)]
struct Shared {
    source: Body,
    /// The number of the latest reading, and who waits for it.
    latest: usize,
    waiting: Option<Waker>,
    kept: Vec<Kept>,
    size: usize,
    /// Past the limit: nothing is kept any more.
    too_large: bool,
    /// Nobody will read it from the start again.
    forgotten: bool,
    ended: bool,
    failed: bool,
}

#[derive(Debug, Clone)]
enum Kept {
    Data(Bytes),
    Trailers(http::HeaderMap),
}

impl Kept {
    fn frame(self) -> Frame<Bytes> {
        match self {
            Self::Data(data) => Frame::data(data),
            Self::Trailers(trailers) => Frame::trailers(trailers),
        }
    }
}

impl Replay {
    /// Nothing of it is read yet.
    pub fn new(source: Body) -> Self {
        Self {
            shared: Arc::new(Mutex::new(Shared {
                source,
                latest: 0,
                waiting: None,
                kept: Vec::new(),
                size: 0,
                too_large: false,
                forgotten: false,
                ended: false,
                failed: false,
            })),
            number: 0,
            position: 0,
        }
    }

    /// Whether it can be read from the start again: not too much has gone by.
    pub fn repeatable(&self) -> bool {
        let shared = self.shared();
        !shared.too_large && !shared.forgotten && !shared.failed
    }

    /// Whether its sender has sent all of it.
    pub fn arrived(&self) -> bool {
        let shared = self.shared();
        shared.ended || shared.source.is_end_stream()
    }

    /// Keeps nothing more than the latest reading still needs: it will not be read again.
    pub fn forget(&self) {
        self.shared().forgotten = true;
    }

    /// As a body for one try. That of the try before ends with an error.
    pub fn body(&self) -> Body {
        let mut shared = self.shared();
        shared.latest += 1;
        if let Some(before) = shared.waiting.take() {
            before.wake();
        }
        Body::replay(Self {
            shared: self.shared.clone(),
            number: shared.latest,
            position: 0,
        })
    }

    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let position = self.position;
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if self.number != shared.latest {
            return Poll::Ready(Some(Err(BodyError::SentAnew)));
        }
        if let Some(kept) = shared.kept.get(position) {
            let frame = kept.clone().frame();
            self.position += 1;
            return Poll::Ready(Some(Ok(frame)));
        }
        if shared.forgotten {
            shared.kept = Vec::new();
        }
        if shared.ended {
            return Poll::Ready(None);
        }
        let Poll::Ready(frame) = Pin::new(&mut shared.source).poll_frame(context) else {
            shared.waiting = Some(context.waker().clone());
            return Poll::Pending;
        };
        match &frame {
            Some(Ok(frame)) => shared.keep(frame),
            Some(Err(_)) => shared.failed = true,
            None => shared.ended = true,
        }
        self.position = shared.kept.len();
        Poll::Ready(frame)
    }

    pub(super) fn is_end_stream(&self) -> bool {
        let shared = self.shared();
        self.position >= shared.kept.len() && (shared.ended || shared.source.is_end_stream())
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    fn keep(&mut self, frame: &Frame<Bytes>) {
        if self.too_large || self.forgotten {
            return;
        }
        if let Some(data) = frame.data_ref() {
            self.size += data.len();
            if self.size > KEPT {
                self.too_large = true;
                self.kept = Vec::new();
                return;
            }
            self.kept.push(Kept::Data(data.clone()));
        } else if let Some(trailers) = frame.trailers_ref() {
            self.kept.push(Kept::Trailers(trailers.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::apps::{LIMIT, eventually};
    use crate::transport::Receive;
    use http_body_util::BodyExt;

    async fn read(replay: &Replay) -> Bytes {
        replay.body().collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn a_small_body_is_read_again_and_a_large_one_is_not() {
        let small = Replay::new(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(&small).await, "small");
        assert!(small.repeatable());
        assert_eq!(read(&small).await, "small");
        let large = Replay::new(Body::full(Bytes::from(vec![0; KEPT + 1])));
        assert_eq!(read(&large).await.len(), KEPT + 1);
        assert!(!large.repeatable());
    }

    /// A body that is on its way, and who sends it.
    async fn streaming() -> (h2::SendStream<Bytes>, Body) {
        let (near, far) = tokio::io::duplex(KEPT);
        let opened = tokio::join!(h2::client::handshake(near), h2::server::handshake(far));
        let ((mut client, driving), mut server) = (opened.0.unwrap(), opened.1.unwrap());
        tokio::spawn(driving);
        let request = http::Request::post("http://a/").body(()).unwrap();
        let (_, sending) = client.send_request(request, false).unwrap();
        let (request, respond) = server.accept().await.unwrap().unwrap();
        tokio::spawn(async move {
            // Drives the connection until the test ends.
            server.accept().await;
            drop((client, respond));
        });
        let receive = Receive::new(request.into_body(), &Arc::default());
        (sending, Body::http2(receive))
    }

    #[tokio::test]
    async fn an_earlier_reading_ends_and_takes_nothing_from_the_next() {
        let (mut sending, source) = streaming().await;
        let replay = Replay::new(source);
        let mut before = replay.body();
        let earlier = tokio::spawn(async move {
            let first = before.frame().await;
            (first, before.frame().await, before)
        });
        sending
            .send_data(Bytes::from_static(b"one"), false)
            .unwrap();
        eventually("a reading that waits", || {
            replay.shared().waiting.is_some() && replay.shared().kept.len() == 1
        })
        .await;
        let again = replay.body();
        let earlier = tokio::time::timeout(LIMIT, earlier).await;
        let (first, second, mut before) = earlier.expect("it goes on").unwrap();
        assert_eq!(first.unwrap().unwrap().into_data().unwrap(), "one");
        assert!(matches!(second, Some(Err(BodyError::SentAnew))));

        let reading = tokio::spawn(again.collect());
        eventually("a reading that waits", || replay.shared().waiting.is_some()).await;
        assert!(before.frame().await.unwrap().is_err());
        sending.send_data(Bytes::from_static(b"two"), true).unwrap();
        let whole = tokio::time::timeout(LIMIT, reading).await;
        let whole = whole.expect("nobody told it that there is more");
        assert_eq!(whole.unwrap().unwrap().to_bytes(), "onetwo");
    }

    #[tokio::test]
    async fn what_is_forgotten_is_still_read_to_its_end() {
        let replay = Replay::new(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(&replay).await, "small");
        let again = replay.body();
        replay.forget();
        assert_eq!(again.collect().await.unwrap().to_bytes(), "small");
        assert!(!replay.repeatable());
        assert!(replay.shared().kept.is_empty());
    }
}
