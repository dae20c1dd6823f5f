//! Copies bytes between two streams in one task.
//!
//! A half-close stays a half-close, and a reset stays a reset. Bytes that a side sent before its
//! reset are delivered first, as the kernel does on a direct connection.

use super::FirstLine;
use super::reset_check::ResetCheck;
use super::stream::{LINGER, Stream};
use bytes::Bytes;
use proxy_core::telemetry::metrics::{ByteCount, ConnectionMetrics};
use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};

/// Relays until both directions have ended. `first_line` checks the client's bytes for a hidden
/// HTTP request. If `revoked` completes, both sides are reset with a `PermissionDenied` error.
pub async fn relay(
    client: Stream,
    server: Stream,
    first_line: FirstLine,
    metrics: &ConnectionMetrics,
    revoked: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut sides = ResetOnDrop {
        client,
        server,
        is_complete: false,
    };
    let (client, server) = (&mut sides.client, &mut sides.server);
    let mut up = Flow::new(first_line, &metrics.read);
    let mut down = Flow::new(FirstLine::DONE, &metrics.written);
    let mut reset_check = ResetCheck::default();
    let both = poll_fn(|context| {
        let sent = up.poll(client, server, context);
        let sent = sent.map_err(|error| error.blame(Side::Client, Side::Server))?;
        // No read reports a reset while the server takes no bytes.
        if !up.unwritten.is_empty() && reset_check.poll(client, context).is_ready() {
            let reset = io::ErrorKind::ConnectionReset.into();
            return Poll::Ready(Err((Some(Side::Client), reset)));
        }
        let down = down.poll(server, client, context);
        ready!(down.map_err(|error| error.blame(Side::Server, Side::Client)))?;
        sent.map(Ok)
    });
    let (broken, error) = tokio::select! {
        biased;
        result = both => match result {
            Ok(()) => {
                sides.is_complete = true;
                return Ok(());
            }
            Err(failure) => failure,
        },
        () = revoked => {
            let text = "the connection is no longer authorized";
            (None, io::Error::new(io::ErrorKind::PermissionDenied, text))
        }
    };
    // Boxed, so that the tasks of idle connections stay small.
    match broken {
        Some(Side::Client) => Box::pin(up.deliver_rest(client, server)).await,
        Some(Side::Server) => Box::pin(down.deliver_rest(server, client)).await,
        None => {}
    }
    Err(error)
}

/// Resets both sides of a relay that has failed, or was dropped with its HTTP/2 connection. After a
/// normal close, a truncated stream would look complete.
struct ResetOnDrop {
    client: Stream,
    server: Stream,
    is_complete: bool,
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        if !self.is_complete {
            self.client.reset();
            self.server.reset();
        }
    }
}

#[derive(Clone, Copy)]
enum Side {
    Client,
    Server,
}

/// Why a flow stopped early.
enum FlowError {
    Read(io::Error),
    Write(io::Error),
    Rejected(io::Error),
}

impl FlowError {
    /// Returns the side whose connection broke, if any, and the error.
    fn blame(self, source: Side, sink: Side) -> (Option<Side>, io::Error) {
        match self {
            Self::Read(error) => (Some(source), error),
            Self::Write(error) => (Some(sink), error),
            Self::Rejected(error) => (None, error),
        }
    }
}

/// One direction of a connection.
struct Flow<'a> {
    state: PipeState,
    unwritten: Bytes,
    written: u64,
    first_line: FirstLine,
    counter: &'a ByteCount,
}

#[derive(PartialEq, Eq)]
enum PipeState {
    Copying,
    Closing,
    Closed,
}

impl<'a> Flow<'a> {
    fn new(first_line: FirstLine, counter: &'a ByteCount) -> Self {
        Self {
            state: PipeState::Copying,
            unwritten: Bytes::new(),
            written: 0,
            first_line,
            counter,
        }
    }

    fn poll(
        &mut self,
        source: &mut Stream,
        sink: &mut Stream,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), FlowError>> {
        while self.state == PipeState::Copying {
            ready!(self.poll_write(sink, context)).map_err(FlowError::Write)?;
            let Poll::Ready(read) = source.poll_read(context) else {
                return sink.poll_reset(context).map(FlowError::Write).map(Err);
            };
            match read.map_err(FlowError::Read)? {
                Some(bytes) => {
                    self.first_line.check(&bytes).map_err(FlowError::Rejected)?;
                    self.unwritten = bytes;
                }
                None => self.state = PipeState::Closing,
            }
        }
        if self.state == PipeState::Closing {
            ready!(sink.poll_shutdown(context)).map_err(FlowError::Write)?;
            self.state = PipeState::Closed;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, sink: &mut Stream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            let before = self.unwritten.len();
            ready!(sink.poll_write(context, &mut self.unwritten))?;
            let count = (before - self.unwritten.len()) as u64;
            self.written += count;
            self.counter.inc_by(count);
        }
        // An empty `Bytes` would still hold its buffer.
        self.unwritten = Bytes::new();
        sink.poll_flush(context)
    }

    /// Forwards what a broken `source` has sent, for as long as `sink` keeps reading.
    async fn deliver_rest(&mut self, source: &mut Stream, sink: &mut Stream) {
        loop {
            let before = self.written;
            let copying = poll_fn(|context| self.poll(source, sink, context));
            if tokio::time::timeout(LINGER, copying).await.is_ok() {
                return sink.delivered().await;
            }
            if self.written == before {
                return;
            }
        }
    }
}
