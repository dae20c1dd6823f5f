//! Measures and paces the input of a connection, before `h2` reads it.
//!
//! `h2` reads until the socket is empty, which may be a whole flow control window. [`InputMeter`]
//! makes the task yield earlier, so that streams consume the data while it is in the CPU's cache.
//!
//! `h2` also enforces a smaller window from the moment that the peer acknowledges it. Go's client
//! still sends the frames that it had prepared by then, and their streams would be reset. So `h2`
//! gets such an acknowledgement a moment late.

use crate::transport::FRAME_OVERHEAD;
use crate::transport::frames::{FRAME_HEADER, FrameScanner};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The input after which one poll stops reading.
const READ_BUDGET: usize = 128 * 1024;
/// The time that a client gets for its prepared frames. Its uploads may pause meanwhile.
const ACK_DELAY: Duration = Duration::from_millis(100);
const SETTINGS_ACK: [u8; FRAME_HEADER] = [0, 0, 0, 0x4, 0x1, 0, 0, 0, 0];
/// A frame of an unknown type, which `h2` ignores (RFC 9113 §5.5).
const IGNORED_FRAME: [u8; FRAME_HEADER] = [0, 0, 0, 0xff, 0, 0, 0, 0, 0];

/// Sizes of input include the overhead of its frames.
#[derive(Debug)]
pub(in crate::transport) struct InputMeter {
    scanner: FrameScanner,
    in_this_poll: usize,
    unreported: usize,
    delays_acks: bool,
    /// Whether the next acknowledgement is that of a smaller window.
    pub(super) awaits_reduction: bool,
    withheld_ack: Option<Pin<Box<Sleep>>>,
    /// The part of a released acknowledgement that `h2` has yet to read.
    released: &'static [u8],
}

impl InputMeter {
    pub(in crate::transport) fn of_server() -> Self {
        Self {
            scanner: FrameScanner::of_server(),
            in_this_poll: 0,
            unreported: 0,
            delays_acks: false,
            awaits_reduction: false,
            withheld_ack: None,
            released: &[],
        }
    }

    pub(in crate::transport) fn of_client(is_sidecar: bool) -> Self {
        Self {
            scanner: FrameScanner::of_client(),
            delays_acks: !is_sidecar,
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
        if self.released.is_empty() {
            let before = buffer.filled().len();
            if io.poll_read(context, buffer)?.is_ready() {
                self.inspect(&mut buffer.filled_mut()[before..]);
                return Poll::Ready(Ok(()));
            }
            match &mut self.withheld_ack {
                Some(delay) if self.scanner.allows_new_frame() => {
                    ready!(delay.as_mut().poll(context))
                }
                _ => return Poll::Pending,
            }
            (self.withheld_ack, self.released) = (None, &SETTINGS_ACK);
        }
        Pin::new(&mut self.released).poll_read(context, buffer)
    }

    fn inspect(&mut self, read: &mut [u8]) {
        let (mut size, mut ack_end) = (read.len(), None);
        let should_delay = self.delays_acks && self.awaits_reduction && self.withheld_ack.is_none();
        self.scanner.scan(read, |_, end| {
            size += FRAME_OVERHEAD;
            // An acknowledgement that spans two reads passes at once.
            if should_delay && read[..end].ends_with(&SETTINGS_ACK) {
                ack_end = Some(end);
            }
        });
        if let Some(end) = ack_end {
            read[end - FRAME_HEADER..end].copy_from_slice(&IGNORED_FRAME);
            self.withheld_ack = Some(Box::pin(sleep(ACK_DELAY)));
        }
        self.in_this_poll += size;
        self.unreported += size;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::frames::{DATA, HEADERS, PREFACE, frame};
    use crate::transport::batch::batch_writes;
    use futures_util::FutureExt;
    use std::task::Waker;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, repeat, sink};

    #[tokio::test]
    async fn reading_pauses_after_its_budget_until_the_flush() {
        let (mut io, flusher) =
            batch_writes(tokio::io::join(repeat(7), sink()), InputMeter::of_server());
        io.read_exact(&mut vec![0; READ_BUDGET]).await.unwrap();
        assert!(io.read_u8().now_or_never().is_none());
        flusher.flush(&mut Context::from_waker(Waker::noop()));
        assert_eq!(io.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_reduction_applies_after_late_data_and_never_inside_a_header_block() {
        let (io, mut client) = duplex(1024);
        let (mut io, flusher) = batch_writes(io, InputMeter::of_client(false));
        flusher.input().awaits_reduction = true;
        let late = [frame(DATA, 0, 1, &SETTINGS_ACK), frame(HEADERS, 0, 3, b"a")].concat();
        client
            .write_all(&[PREFACE, &SETTINGS_ACK, &late].concat())
            .await
            .unwrap();
        let mut read = Vec::with_capacity(1024);
        io.read_buf(&mut read).await.unwrap();
        assert_eq!(read, [PREFACE, &IGNORED_FRAME, &late].concat());
        assert!(
            tokio::time::timeout(2 * ACK_DELAY, io.read_u8())
                .await
                .is_err()
        );

        let last_continuation = frame(0x9, 0x4, 3, b"b");
        client.write_all(&last_continuation).await.unwrap();
        for expected in last_continuation.into_iter().chain(SETTINGS_ACK) {
            assert_eq!(io.read_u8().await.unwrap(), expected);
        }
    }
}
