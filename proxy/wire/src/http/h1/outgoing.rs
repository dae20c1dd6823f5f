//! Writes a message to an HTTP/1 connection.

use super::connection::{BodyProgress, Connection};
use crate::h1_syntax::{BodyEncoder, Framing, LengthMismatch};
use crate::http::body::{Body, BodyError};
use crate::tcp::LINGER;
use bytes::{Buf, Bytes};
use http_body::{Body as _, Frame};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The parts of a message that one system call writes. A chunk has three.
const BATCH_PARTS: usize = 16;
/// No more of the body is read while this many bytes wait for the peer.
const BATCH_BYTES: usize = 16 * 1024;

/// The reason why a message was not written completely.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The source of the body failed. Everything before the failure has been written.
    #[error(transparent)]
    Body(#[from] BodyError),
    #[error(transparent)]
    Length(#[from] LengthMismatch),
}

/// A future that writes a head and its body. It can move to another task between polls.
pub(super) struct Outgoing {
    connection: Connection,
    queue: VecDeque<Bytes>,
    body: Body,
    encoder: BodyEncoder,
    /// The outcome of the body, once it has ended.
    result: Option<Result<(), WriteError>>,
}

impl Outgoing {
    pub(super) fn new(connection: Connection, head: Bytes, framing: Framing, body: Body) -> Self {
        connection.lock().is_sent = false;
        let mut queue = VecDeque::with_capacity(4);
        queue.extend((!head.is_empty()).then_some(head));
        Self {
            connection,
            queue,
            body,
            encoder: BodyEncoder::new(framing),
            result: None,
        }
    }

    /// Queues the frames that are ready, so that a small message takes one write.
    fn fill(&mut self, context: &mut Context<'_>) {
        while self.result.is_none()
            && self.queue.len() + 3 <= BATCH_PARTS
            && self.queue.iter().map(Bytes::len).sum::<usize>() < BATCH_BYTES
            && let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context)
        {
            self.result = self.encode(frame).transpose();
        }
    }

    /// Returns `Some` at the end of the body.
    fn encode(
        &mut self,
        frame: Option<Result<Frame<Bytes>, BodyError>>,
    ) -> Result<Option<()>, WriteError> {
        let trailers = match frame.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => {
                self.encoder.data(data, &mut self.queue)?;
                return Ok(None);
            }
            Some(Err(frame)) => frame.into_trailers().ok(),
            None => None,
        };
        Ok(Some(self.encoder.end(trailers, &mut self.queue)?))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.connection.lock();
        state.is_blocked = true;
        while !self.queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); BATCH_PARTS];
            for (slice, part) in slices.iter_mut().zip(&self.queue) {
                *slice = IoSlice::new(part);
            }
            let slices = &slices[..self.queue.len()];
            let mut count = ready!(state.stream.poll_write_vectored(context, slices))?;
            state.written += count as u64;
            while let Some(part) = self.queue.pop_front_if(|part| part.len() <= count) {
                count -= part.len();
            }
            if let Some(part) = self.queue.front_mut() {
                part.advance(count);
            }
        }
        ready!(state.stream.poll_flush(context))?;
        state.is_blocked = false;
        state.is_sent = matches!(self.result, Some(Ok(())));
        Poll::Ready(Ok(()))
    }
}

impl Future for Outgoing {
    type Output = Result<(), WriteError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            self.fill(context);
            let is_waiting_for_body = self.queue.is_empty();
            ready!(self.poll_write(context))?;
            if let Some(result) = self.result.take() {
                return Poll::Ready(result);
            }
            if is_waiting_for_body {
                return Poll::Pending;
            }
        }
    }
}

/// Switches a connection to another protocol. Returns the bytes that the peer sends from now on,
/// and a future that sends `head` and then `bytes` to it. Both close as a TCP relay does.
pub(super) fn upgrade(
    connection: Connection,
    head: Bytes,
    bytes: Body,
) -> (Body, impl Future<Output = ()>) {
    connection.lock().is_upgraded = true;
    let received = super::Incoming::body(connection.clone(), Framing::UntilClose, None);
    let sending = Outgoing::new(connection.clone(), head, Framing::UntilClose, bytes);
    let sending = async move {
        let sent = tokio::select! {
            biased;
            sent = sending => sent,
            () = peer_lost(&connection) => return connection.lock().stream.reset(),
        };
        match sent {
            Ok(()) => {
                shut_down(&connection).await;
                // The peer may still send, and a gateway closes the socket when this returns.
                poll_fn(|context| connection.lock().poll_released(context)).await;
            }
            // The reader delivers what the peer has sent, and then reports the failure.
            Err(WriteError::Io(_)) => {}
            Err(WriteError::Body(_) | WriteError::Length(_)) => abort(&connection).await,
        }
    };
    (received, sending)
}

/// Completes when reading has failed, or when nothing reads any more and the peer does not either.
async fn peer_lost(connection: &Connection) {
    if connection.reader_stopped().await == BodyProgress::Failed {
        return;
    }
    loop {
        let before = connection.lock().written;
        Box::pin(tokio::time::sleep(LINGER)).await;
        let state = connection.lock();
        if state.written == before && state.is_blocked {
            return;
        }
    }
}

/// Shuts down the write half.
pub(super) async fn shut_down(connection: &Connection) {
    let closed = poll_fn(|context| connection.lock().stream.poll_shutdown(context));
    if let Err(error) = closed.await {
        tracing::debug!(%error, "cannot shut down an HTTP/1 connection");
    }
}

/// Resets the connection after the written bytes have been delivered.
pub(super) async fn abort(connection: &Connection) {
    let delivered = Box::pin(connection.lock().stream.delivered());
    delivered.await;
    connection.lock().stream.reset();
}
