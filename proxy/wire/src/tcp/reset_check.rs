//! Detects that a client has left while the proxy does not read from it.
//!
//! A client's FIN waits behind the data that the proxy has no room for. Only a reset shows that it
//! is gone: the client's own, or its kernel's reply to a keepalive probe. A client that merely
//! waits is never taken for one that has left. Nor is one whose FIN has arrived: it has sent
//! everything, although its kernel resets a probe a minute later.

use super::stream::Stream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// An event for the reset would need a second descriptor, which costs more than this timer.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A periodic check of a socket.
#[derive(Debug, Default)]
pub(crate) enum ResetCheck {
    /// There is a timer only while the check is polled.
    #[default]
    Idle,
    Waiting(Pin<Box<Sleep>>),
    /// The client's bytes are complete, so a reset must not discard them.
    Finished,
}

impl ResetCheck {
    /// Completes once `client` has been reset, or has stopped responding to keepalive probes.
    pub(crate) fn poll(&mut self, client: &Stream, context: &mut Context<'_>) -> Poll<()> {
        loop {
            match self {
                Self::Idle => *self = Self::Waiting(Box::pin(sleep(CHECK_INTERVAL))),
                Self::Waiting(timer) => {
                    ready!(timer.as_mut().poll(context));
                    *self = Self::Idle;
                    // In this order, because a reset closes the reading half too.
                    let has_fin = client.is_read_closed();
                    if client.is_broken() {
                        return Poll::Ready(());
                    }
                    if has_fin {
                        *self = Self::Finished;
                    }
                }
                Self::Finished => return Poll::Pending,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::listener;
    use std::future::poll_fn;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_reset_counts_unless_the_fin_came_first() {
        for sends_fin in [false, true] {
            let listener = listener();
            let address = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(address).await.unwrap();
            let stream = Stream::new(listener.accept().await.unwrap().0);
            let mut check = ResetCheck::default();
            let mut has_left = async || {
                let checking = poll_fn(|context| check.poll(&stream, context));
                timeout(3 * CHECK_INTERVAL / 2, checking).await.is_ok()
            };
            client.write_all(b"unread").await.unwrap();
            if sends_fin {
                client.shutdown().await.unwrap();
            }
            assert!(!has_left().await);
            client.set_zero_linger().unwrap();
            drop(client);
            assert_eq!(has_left().await, !sends_fin);
        }
    }
}
