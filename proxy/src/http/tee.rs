//! A body that is copied while it goes by. Whoever reads it waits for nobody: the copy is made of what was read.

use super::body::{Body, BodyError};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::{mpsc, oneshot};

/// What is copied of one body; of a larger one there is no copy.
const COPIED: usize = 64 * 1024;

/// Why there is no copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Uncopied {
    /// More than is kept.
    #[error("the body is too large to copy")]
    TooLarge,
    /// It was not read to its end.
    #[error("the body was interrupted")]
    BrokenOff,
}

/// A body on its way, and its copy so far.
#[derive(Debug)]
pub(super) struct Copied {
    source: Body,
    copying: Option<Copying>,
}

/// What was copied lies with the other end: where that gives up, nothing is kept.
#[derive(Debug)]
struct Copying {
    frames: mpsc::UnboundedSender<Frame<Bytes>>,
    size: usize,
    ended: oneshot::Sender<Result<(), Uncopied>>,
}

/// The copy of a body that may still be on its way.
#[derive(Debug)]
pub struct BodyCopy {
    frames: mpsc::UnboundedReceiver<Frame<Bytes>>,
    ended: oneshot::Receiver<Result<(), Uncopied>>,
}

impl BodyCopy {
    /// The same body, and its copy.
    pub fn of(source: Body) -> (Body, Self) {
        // Bounded by what is copied.
        let (sender, frames) = mpsc::unbounded_channel();
        let (ending, ended) = oneshot::channel();
        let mut copied = Copied {
            source,
            copying: Some(Copying {
                frames: sender,
                size: 0,
                ended: ending,
            }),
        };
        let body = match copied.source.is_end_stream() {
            true => {
                copied.end(Ok(()));
                copied.source
            }
            false => Body::copied(copied),
        };
        (body, Self { frames, ended })
    }

    /// Waits until it is whole.
    pub async fn whole(self) -> Result<Body, Uncopied> {
        self.ended.await.unwrap_or(Err(Uncopied::BrokenOff))?;
        Ok(Body::copy(self.frames))
    }
}

impl Copied {
    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.source).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => self.keep(frame),
            Some(Err(_)) => self.copying = None,
            None => {}
        }
        // A reader that knows the end does not ask again.
        if frame.is_none() || self.source.is_end_stream() {
            self.end(Ok(()));
        }
        Poll::Ready(frame)
    }

    fn keep(&mut self, frame: &Frame<Bytes>) {
        let Some(copying) = &mut self.copying else {
            return;
        };
        let copy = match (frame.data_ref(), frame.trailers_ref()) {
            (Some(data), _) => {
                copying.size += data.len();
                Frame::data(data.clone())
            }
            (None, Some(trailers)) => Frame::trailers(trailers.clone()),
            (None, None) => return,
        };
        if copying.size > COPIED {
            self.end(Err(Uncopied::TooLarge));
        } else if copying.frames.send(copy).is_err() {
            self.copying = None;
        }
    }

    fn end(&mut self, how: Result<(), Uncopied>) {
        if let Some(copying) = self.copying.take() {
            // Nobody may want it any more.
            copying.ended.send(how).ok();
        }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    pub(super) fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http_body_util::BodyExt;

    async fn read(body: Body) -> Bytes {
        body.collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn a_copy_is_whole_or_none() {
        let (body, copy) = BodyCopy::of(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(body).await, "small");
        assert_eq!(read(copy.whole().await.unwrap()).await, "small");

        let (body, copy) = BodyCopy::of(Body::empty());
        assert!(body.is_end_stream());
        assert!(copy.whole().await.unwrap().is_end_stream());

        let (body, copy) = BodyCopy::of(Body::full(Bytes::from(vec![0; COPIED + 1])));
        assert_eq!(read(body).await.len(), COPIED + 1);
        assert_eq!(copy.whole().await.unwrap_err(), Uncopied::TooLarge);

        let (body, copy) = BodyCopy::of(Body::full(Bytes::from_static(b"unread")));
        drop(body);
        assert_eq!(copy.whole().await.unwrap_err(), Uncopied::BrokenOff);
    }

    #[tokio::test]
    async fn a_body_goes_on_without_its_copy() {
        let (body, copy) = BodyCopy::of(Body::full(Bytes::from_static(b"small")));
        drop(copy);
        assert_eq!(read(body).await, "small");
    }
}
