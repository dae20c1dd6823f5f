//! Applies [`super::path_repair`] to the bytes of an HTTP/2 client.

use crate::transport::frames::PREFACE;
use crate::transport::path_repair::{Inspection, inspect};
use bytes::{Buf, BytesMut};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client's connection. Bytes are copied only from a frame that is incomplete or needs repair.
pub(super) struct RepairedIo<I> {
    io: I,
    /// The number of bytes that pass before the next frame.
    passing: usize,
    /// Bytes that were read and have not passed: at most one frame and one read.
    held: BytesMut,
}

impl<I> RepairedIo<I> {
    /// Wraps a connection whose preface is still unread. Unless `is_enabled`, all bytes pass.
    pub(super) fn new(io: I, is_enabled: bool) -> Self {
        Self {
            io,
            passing: if is_enabled { PREFACE } else { usize::MAX },
            held: BytesMut::new(),
        }
    }

    /// Returns how many of the leading bytes pass unchanged.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        loop {
            let count = self.passing.min(bytes.len() - passed);
            self.passing -= count;
            passed += count;
            match inspect(&bytes[passed..]) {
                Inspection::Pass(length) => self.passing = length,
                Inspection::Incomplete | Inspection::Replace(..) => return passed,
            }
        }
    }

    /// Moves held bytes to `buffer`, until it is full or a frame is incomplete.
    fn release(&mut self, buffer: &mut ReadBuf<'_>) {
        while buffer.remaining() > 0 && !self.held.is_empty() {
            if self.passing == 0 {
                self.passing = match inspect(&self.held) {
                    Inspection::Incomplete => return,
                    Inspection::Pass(length) => length,
                    Inspection::Replace(length, frame) => {
                        self.held = BytesMut::from(&[&frame, &self.held[length..]].concat()[..]);
                        frame.len()
                    }
                };
            }
            let count = self.passing.min(self.held.len()).min(buffer.remaining());
            buffer.put_slice(&self.held[..count]);
            self.held.advance(count);
            self.passing -= count;
            if self.held.is_empty() {
                // An idle connection holds no buffer.
                self.held = BytesMut::new();
            }
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for RepairedIo<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        self.release(buffer);
        while buffer.filled().len() == start {
            ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                break;
            }
            let passed = if self.held.is_empty() {
                self.pass(read)
            } else {
                0
            };
            self.held.extend_from_slice(&read[passed..]);
            buffer.set_filled(start + passed);
            self.release(buffer);
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for RepairedIo<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::frames::{DATA, PREFACE, frame, get};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    /// Returns what arrives of `sent`, if writes and reads have at most these sizes.
    async fn relay(sent: &[u8], is_enabled: bool, [write, read]: [usize; 2]) -> Vec<u8> {
        let (mut client, server) = duplex(write);
        let writing = async move { client.write_all(sent).await.unwrap() };
        let reading = async {
            let mut server = RepairedIo::new(server, is_enabled);
            let (mut received, mut part) = (Vec::new(), vec![0; read]);
            while let count @ 1.. = server.read(&mut part).await.unwrap() {
                received.extend(&part[..count]);
            }
            received
        };
        tokio::join!(writing, reading).1
    }

    #[tokio::test]
    async fn paths_are_repaired_however_the_bytes_are_split() {
        let body = frame(DATA, 0, 1, &get(1, "/?<", 80));
        let connection = |path: &str| {
            let [first, plain, last] =
                [(1, path), (3, "/"), (5, path)].map(|it| get(it.0, it.1, 80));
            [PREFACE, &first, &body, &plain, &last].concat()
        };
        let (sent, repaired) = (connection("/?<"), connection("/?%3C"));
        for write in 1..=sent.len() {
            for read in [1, 7, 40, 1_000] {
                let received = relay(&sent, true, [write, read]).await;
                assert_eq!(received, repaired, "writes of {write}, reads of {read}");
            }
        }
        assert_eq!(relay(&sent, false, [50, 50]).await, sent);
    }
}
