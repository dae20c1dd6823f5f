//! The state of one HTTP/1 connection, which the bodies that are read from it share.

use crate::h1_syntax::{BodyDecoder, Decoded, Framing, SectionReader, SyntaxError};
use crate::http::client::CheckIn;
use crate::http::client::listen_queue::RequestTimes;
use crate::tcp::Stream;
use bytes::{Buf, Bytes};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use proxy_core::config::HttpLimits;
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::time::Instant;

/// A head that arrives with more bytes than this is copied. Its values share its buffer, and an
/// HPACK table may retain them for the lifetime of a connection.
const MAX_RETAINED_BODY: usize = 4 * 1024;

/// The reason why a message could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The message is invalid or incomplete.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
}

/// A handle of a connection. The connection closes when its last handle is dropped.
#[derive(Debug, Clone)]
pub(in crate::http) struct Connection(Arc<Mutex<ConnectionState>>);

/// How far the body of the last received message has been read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyProgress {
    /// An [`super::Incoming`] reads it, and nothing else may read the stream.
    Reading,
    Complete,
    /// Its reader was dropped.
    Abandoned,
    Failed,
}

#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) stream: Stream,
    pub(super) limits: HttpLimits,
    pub(super) decoder: BodyDecoder,
    progress: BodyProgress,
    /// The task that waits until the body is no longer being read.
    waiter: Option<Waker>,
    /// Whether a part of the current message has arrived since the last forced ACK.
    needs_ack: bool,
    /// Whether the connection carries another protocol now.
    pub(super) is_upgraded: bool,
    /// Whether the current outgoing message has been written completely.
    pub(super) is_sent: bool,
    /// Whether a write waits for the peer to read.
    pub(super) is_blocked: bool,
    /// The number of bytes written so far.
    pub(super) written: u64,
    /// Used only on a connection to a server.
    times: RequestTimes,
    /// Where a connection to a server returns to, if it can be reused.
    pub(super) check_in: Option<CheckIn>,
}

impl Connection {
    pub(in crate::http) fn new(stream: Stream, limits: HttpLimits) -> Self {
        Self(Arc::new(Mutex::new(ConnectionState {
            stream,
            limits,
            decoder: BodyDecoder::new(Framing::EMPTY),
            progress: BodyProgress::Complete,
            waiter: None,
            needs_ack: false,
            is_upgraded: false,
            is_sent: false,
            is_blocked: false,
            written: 0,
            times: RequestTimes::new(Instant::now()),
            check_in: None,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ConnectionState> {
        self.0.lock()
    }

    /// Gives up this handle at the end of a message, and checks the connection in if the other
    /// message has ended too. After an early response, the request is the last to end.
    pub(super) fn release(self) {
        let mut state = self.lock();
        let is_idle = state.is_sent && state.progress == BodyProgress::Complete;
        if is_idle && let Some(check_in) = state.check_in.take() {
            drop(state);
            check_in.release(self);
        }
    }

    /// Completes if the current body is abandoned or fails, and never if it is read to its end.
    pub(super) async fn reader_stopped(&self) -> BodyProgress {
        let released = poll_fn(|context| self.lock().poll_released(context)).await;
        if released == BodyProgress::Complete {
            return pending().await;
        }
        released
    }

    /// Returns whether an idle connection to a server can take a request.
    pub(in crate::http) fn is_usable(&self) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        self.lock().stream.is_quiet(context)
    }

    /// Returns whether the server may not have accepted the connection yet. After a TLS handshake,
    /// it has.
    pub(in crate::http) fn may_be_queued(&self) -> bool {
        self.lock().stream.is_plain()
    }

    pub(in crate::http) fn times(&self) -> MappedMutexGuard<'_, RequestTimes> {
        MutexGuard::map(self.lock(), |state| &mut state.times)
    }

    /// Waits until the server closes an idle connection, or sends bytes without a request.
    pub(in crate::http) fn poll_unusable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.lock().stream.poll_readable(context).map(drop)
    }
}

impl ConnectionState {
    /// Waits for the first byte of a message, and skips the empty lines before it (RFC 9112 §2.2).
    /// Returns false if the peer closes the connection instead.
    pub(super) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        while let Some(mut input) = ready!(self.poll_input(context))? {
            let empty = input
                .iter()
                .take_while(|byte| matches!(byte, b'\r' | b'\n'));
            input.advance(empty.count());
            if !input.is_empty() {
                self.stream.unread(input);
                return Poll::Ready(Ok(true));
            }
        }
        Poll::Ready(Ok(false))
    }

    /// Reads a head. Returns `None` if the peer closes the connection before one begins.
    pub(super) fn poll_head(
        &mut self,
        context: &mut Context<'_>,
        reader: &mut SectionReader,
    ) -> Poll<Result<Option<Bytes>, ReadError>> {
        if reader.buffered() == 0 && !ready!(self.poll_message(context))? {
            return Poll::Ready(Ok(None));
        }
        while let Some(mut input) = ready!(self.poll_input(context))? {
            let mut head = reader.read(&mut input, &self.limits)?;
            if input.len() > MAX_RETAINED_BODY {
                head = head.as_deref().map(Bytes::copy_from_slice);
            }
            self.stream.unread(input);
            if head.is_some() {
                return Poll::Ready(Ok(head));
            }
        }
        Poll::Ready(Err(SyntaxError::Incomplete.into()))
    }

    /// Prepares for the body that follows a head.
    pub(super) fn begin_body(&mut self, framing: Framing) {
        self.decoder = BodyDecoder::new(framing);
        self.progress = BodyProgress::Reading;
        if framing == Framing::EMPTY {
            self.set_progress(BodyProgress::Complete);
        }
    }

    /// Reads the next part of the body, or `None` at its end.
    pub(super) fn poll_body(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Decoded>, ReadError>> {
        let part = ready!(self.poll_decoded(context));
        if part.is_err() {
            self.set_progress(BodyProgress::Failed);
        } else if self.decoder.remaining() == Some(0) {
            self.set_progress(BodyProgress::Complete);
        }
        Poll::Ready(part)
    }

    fn poll_decoded(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Decoded>, ReadError>> {
        while self.decoder.remaining() != Some(0) {
            let Some(mut input) = ready!(self.poll_input(context))? else {
                self.decoder.close()?;
                break;
            };
            let part = self.decoder.decode(&mut input)?;
            self.stream.unread(input);
            if part.is_some() {
                return Poll::Ready(Ok(part));
            }
        }
        Poll::Ready(Ok(None))
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let read = self.stream.poll_read(context);
        if read.is_pending() && self.needs_ack {
            self.stream.acknowledge();
        }
        self.needs_ack = read.is_ready() && !self.is_upgraded;
        read
    }

    pub(super) fn progress(&self) -> BodyProgress {
        self.progress
    }

    pub(super) fn set_progress(&mut self, progress: BodyProgress) {
        self.progress = progress;
        self.needs_ack &= progress != BodyProgress::Complete;
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    /// Waits until no [`super::Incoming`] reads the body.
    pub(super) fn poll_released(&mut self, context: &Context<'_>) -> Poll<BodyProgress> {
        if self.progress != BodyProgress::Reading {
            return Poll::Ready(self.progress);
        }
        self.waiter = Some(context.waker().clone());
        Poll::Pending
    }

    /// Waits for the end of the body, and discards what its reader has left. Returns whether the
    /// body was complete.
    pub(super) fn poll_body_end(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        while ready!(self.poll_released(context)) == BodyProgress::Abandoned {
            // An error changes the progress.
            ready!(self.poll_body(context)).ok();
        }
        Poll::Ready(self.progress == BodyProgress::Complete)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::apps::{eventually, raw};
    use socket2::SockRef;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn a_partial_message_is_acknowledged_without_delay() {
        let server = raw(|mut stream| async move {
            stream.write_all(b"HTTP/1.1 200 OK\r\n").await.unwrap();
            std::future::pending().await
        });
        let socket = tokio::net::TcpStream::connect(server).await.unwrap();
        let probe = SockRef::from(&socket).try_clone().unwrap();
        // As on a connection that has carried a few requests.
        probe.set_tcp_quickack(false).unwrap();
        let connection = Connection::new(Stream::new(socket), HttpLimits::default());
        let mut reader = SectionReader::default();
        eventually("the first line", || {
            let context = &mut Context::from_waker(Waker::noop());
            assert!(
                connection
                    .lock()
                    .poll_head(context, &mut reader)
                    .is_pending()
            );
            reader.buffered() > 0
        })
        .await;
        assert!(probe.tcp_quickack().unwrap());
    }
}
