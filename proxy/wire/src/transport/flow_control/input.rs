//! Measures and paces the input of a connection, before `h2` reads it.
//!
//! `h2` reads until the socket is empty, which may be a whole flow control window. [`InputMeter`]
//! makes the task yield earlier, so that streams consume the data while it is in the CPU's cache.

use crate::transport::FRAME_OVERHEAD;
use crate::transport::frames::FrameScanner;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// The input after which one poll stops reading.
const READ_BUDGET: usize = 128 * 1024;

/// Sizes of input include the overhead of its frames.
#[derive(Debug)]
pub(in crate::transport) struct InputMeter {
    scanner: FrameScanner,
    in_this_poll: usize,
    unreported: usize,
}

impl InputMeter {
    pub(in crate::transport) fn of_server() -> Self {
        Self {
            scanner: FrameScanner::of_server(),
            in_this_poll: 0,
            unreported: 0,
        }
    }

    pub(in crate::transport) fn of_client() -> Self {
        Self {
            scanner: FrameScanner::of_client(),
            ..Self::of_server()
        }
    }

    /// Renews the budget for the task's next poll.
    pub(in crate::transport) fn end_poll(&mut self) {
        self.in_this_poll = 0;
    }

    /// Returns the size of the input since the last call.
    pub(super) fn take_received(&mut self) -> usize {
        std::mem::take(&mut self.unreported)
    }

    pub(in crate::transport) fn poll_read(
        &mut self,
        io: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.in_this_poll >= READ_BUDGET {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        ready!(io.poll_read(context, buffer))?;
        let read = &buffer.filled()[before..];
        let frames = self.scanner.count(read, |_| true) as usize;
        let size = read.len() + frames * FRAME_OVERHEAD;
        self.in_this_poll += size;
        self.unreported += size;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::transport::batch::batch_writes;
    use futures_util::FutureExt;
    use std::task::Waker;
    use tokio::io::{AsyncReadExt, repeat, sink};

    #[tokio::test]
    async fn reading_pauses_after_its_budget_until_the_flush() {
        let (mut io, flusher) =
            batch_writes(tokio::io::join(repeat(7), sink()), InputMeter::of_server());
        io.read_exact(&mut vec![0; READ_BUDGET]).await.unwrap();
        assert!(io.read_u8().now_or_never().is_none());
        flusher.flush(&mut Context::from_waker(Waker::noop()));
        assert_eq!(io.read_u8().await.unwrap(), 7);
    }
}
