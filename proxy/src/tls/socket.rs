//! The TCP connection under TLS. Another task can abort it, whatever protocol it carries.

use futures_util::task::AtomicWaker;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;

/// The read buffer size. rustls reads only 4 KiB at a time, a quarter of a record.
const READ_AHEAD: usize = 32 * 1024;

/// A TCP connection whose reads and writes fail once it is aborted.
#[derive(Debug)]
pub struct AbortableSocket {
    stream: BufReader<TcpStream>,
    signal: Arc<AbortSignal>,
}

/// The shared state through which a connection is aborted.
#[derive(Debug, Default)]
pub(super) struct AbortSignal {
    aborted: AtomicBool,
    reader: AtomicWaker,
}

impl AbortSignal {
    /// Aborts the connection. Its reader wakes up with an error and drops it.
    pub(super) fn abort(&self) {
        self.aborted.store(true, Ordering::Release);
        self.reader.wake();
    }

    fn check(&self) -> io::Result<()> {
        if self.aborted.load(Ordering::Acquire) {
            let reason = "the peer's certificate was revoked";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

impl AbortableSocket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self {
            stream: BufReader::with_capacity(READ_AHEAD, stream),
            signal: Arc::default(),
        }
    }

    pub(super) fn abort_signal(&self) -> &Arc<AbortSignal> {
        &self.signal
    }

    /// Returns the TCP connection.
    pub fn get_ref(&self) -> &TcpStream {
        self.stream.get_ref()
    }
}

impl AsyncRead for AbortableSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.signal.check()?;
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() {
            self.signal.reader.register(context.waker());
            // The abort may have come before the waker was registered.
            self.signal.check()?;
        }
        read
    }
}

impl AsyncWrite for AbortableSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.signal.check()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.signal.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
