//! Tees a body for request mirroring. The copy consists of the frames read, and never delays the
//! reader.

use super::{Body, BodyError};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::{mpsc, oneshot};

/// A larger body is not copied.
const MAX_COPY_SIZE: usize = 64 * 1024;

/// The reason why a body was not copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// The body exceeds the size limit.
    #[error("the body is too large to copy")]
    TooLarge,
    /// The body was not read to its end.
    #[error("the body was interrupted")]
    Interrupted,
}

/// A body that copies its frames as they are read.
#[derive(Debug)]
pub(in crate::http) struct TeeBody {
    source: Body,
    sink: Option<CopySender>,
}

/// The sending half of a copy. The receiver owns the frames, so dropping it frees them.
#[derive(Debug)]
struct CopySender {
    frames: mpsc::UnboundedSender<Frame<Bytes>>,
    size: usize,
    done: oneshot::Sender<Result<(), CopyError>>,
}

/// The copy of a body that may still be in flight.
#[derive(Debug)]
pub struct BodyCopy {
    frames: mpsc::UnboundedReceiver<Frame<Bytes>>,
    done: oneshot::Receiver<Result<(), CopyError>>,
}

impl BodyCopy {
    /// Returns the original body and its copy.
    pub fn tee(source: Body) -> (Body, Self) {
        // [`MAX_COPY_SIZE`] bounds this channel.
        let (sender, frames) = mpsc::unbounded_channel();
        let (done_tx, done) = oneshot::channel();
        let mut tee = TeeBody {
            source,
            sink: Some(CopySender {
                frames: sender,
                size: 0,
                done: done_tx,
            }),
        };
        let body = if tee.source.is_end_stream() {
            tee.finish(Ok(()));
            tee.source
        } else {
            Body::tee(tee)
        };
        (body, Self { frames, done })
    }

    /// Waits for the complete copy.
    pub async fn collect(self) -> Result<Body, CopyError> {
        self.done.await.unwrap_or(Err(CopyError::Interrupted))?;
        Ok(Body::buffered(self.frames))
    }
}

impl TeeBody {
    pub(in crate::http) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.source).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => self.copy_frame(frame),
            Some(Err(_)) => self.sink = None,
            None => {}
        }
        // A reader that sees the end of the stream does not poll again.
        if frame.is_none() || self.source.is_end_stream() {
            self.finish(Ok(()));
        }
        Poll::Ready(frame)
    }

    fn copy_frame(&mut self, frame: &Frame<Bytes>) {
        let Some(sink) = &mut self.sink else {
            return;
        };
        let copy = match (frame.data_ref(), frame.trailers_ref()) {
            (Some(data), _) => {
                sink.size += data.len();
                Frame::data(data.clone())
            }
            (None, Some(trailers)) => Frame::trailers(trailers.clone()),
            (None, None) => return,
        };
        if sink.size > MAX_COPY_SIZE {
            self.finish(Err(CopyError::TooLarge));
        } else if sink.frames.send(copy).is_err() {
            self.sink = None;
        }
    }

    fn finish(&mut self, result: Result<(), CopyError>) {
        if let Some(sink) = self.sink.take() {
            // The receiver may have been dropped.
            sink.done.send(result).ok();
        }
    }

    pub(in crate::http) fn is_end_stream(&self) -> bool {
        self.source.is_end_stream()
    }

    pub(in crate::http) fn size_hint(&self) -> SizeHint {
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
    async fn copy_is_complete_or_fails() {
        let (body, copy) = BodyCopy::tee(Body::full(Bytes::from_static(b"small")));
        assert_eq!(read(body).await, "small");
        assert_eq!(read(copy.collect().await.unwrap()).await, "small");

        let (body, copy) = BodyCopy::tee(Body::empty());
        assert!(body.is_end_stream());
        assert!(copy.collect().await.unwrap().is_end_stream());

        let (body, copy) = BodyCopy::tee(Body::full(Bytes::from(vec![0; MAX_COPY_SIZE + 1])));
        assert_eq!(read(body).await.len(), MAX_COPY_SIZE + 1);
        assert_eq!(copy.collect().await.unwrap_err(), CopyError::TooLarge);

        let (body, copy) = BodyCopy::tee(Body::full(Bytes::from_static(b"unread")));
        drop(body);
        assert_eq!(copy.collect().await.unwrap_err(), CopyError::Interrupted);
    }

    #[tokio::test]
    async fn body_is_readable_after_its_copy_is_dropped() {
        let (body, copy) = BodyCopy::tee(Body::full(Bytes::from_static(b"small")));
        drop(copy);
        assert_eq!(read(body).await, "small");
    }
}
