//! Reads the gRPC messages of a long-lived request. tonic's reader would retain a buffer for the
//! largest message, and a proxy that reconnects starts with up to 256 KiB of statistics.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use http_body::Body as _;
use tonic::Status;
use tonic::body::Body;

use super::frames::GRPC_PREFIX_BYTES;

/// Clients send the first request together with the call.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A reader that has no buffer between messages.
#[derive(Debug)]
pub(crate) struct MessageReader {
    body: Body,
    buffer: BytesMut,
    max_bytes: usize,
}

impl MessageReader {
    /// Creates a reader that fails with `OUT_OF_RANGE` for a message of more than `max_bytes`.
    pub(super) fn new(body: Body, max_bytes: usize) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            max_bytes,
        }
    }

    /// Reads a stream's first message, with a timeout.
    pub(crate) async fn first(&mut self) -> Result<BytesMut, Status> {
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, self.message()).await;
        let timed_out = |_| {
            Status::deadline_exceeded(format!(
                "no request received within {FIRST_REQUEST_TIMEOUT:?}"
            ))
        };
        let first = first.map_err(timed_out)??;
        first.ok_or_else(|| Status::invalid_argument("the stream closed before its first request"))
    }

    /// Reads the next message, or returns `None` at the end of the stream. Cancel-safe.
    pub(crate) async fn message(&mut self) -> Result<Option<BytesMut>, Status> {
        poll_fn(|context| self.poll_message(context)).await
    }

    pub(super) fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BytesMut>, Status>> {
        loop {
            if let Some(message) = self.take_message()? {
                return Poll::Ready(Ok(Some(message)));
            }
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?;
            match frame.and_then(|frame| frame.into_data().ok()) {
                Some(data) => self.buffer.extend_from_slice(&data),
                None if self.buffer.is_empty() => return Poll::Ready(Ok(None)),
                None => {
                    return Poll::Ready(Err(Status::internal("Unexpected EOF decoding stream.")));
                }
            }
        }
    }

    /// Removes a complete message from the buffer. The errors match those of tonic's services.
    fn take_message(&mut self) -> Result<Option<BytesMut>, Status> {
        let Some(mut prefix) = self.buffer.get(..GRPC_PREFIX_BYTES) else {
            return Ok(None);
        };
        if prefix.get_u8() != 0 {
            return Err(Status::internal(
                "protocol error: received message with compressed-flag but no grpc-encoding was specified",
            ));
        }
        let (length, limit) = (prefix.get_u32() as usize, self.max_bytes);
        if length > limit {
            return Err(Status::out_of_range(format!(
                "Error, decoded message length too large: found {length} bytes, the limit is: {limit} bytes"
            )));
        }
        if self.buffer.len() < GRPC_PREFIX_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(GRPC_PREFIX_BYTES);
        Ok(Some(if self.buffer.len() == length {
            std::mem::take(&mut self.buffer)
        } else {
            self.buffer.split_to(length)
        }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn messages_span_frames_and_leave_no_buffer() {
        let wire = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01d";
        for size in 1..=wire.len() {
            let frames = wire.chunks(size).map(Bytes::from_static).map(Frame::data);
            let frames: Vec<Result<_, Status>> = frames.map(Ok).collect();
            let body = StreamBody::new(futures_util::stream::iter(frames));
            let mut reader = MessageReader::new(Body::new(body), 3);
            for expected in ["abc", "", "d"] {
                assert_eq!(reader.message().await.unwrap().unwrap(), expected);
            }
            assert!(!reader.buffer.try_reclaim(1));
            assert!(reader.message().await.unwrap().is_none());
        }
    }
}
