//! Detects that a client has left while the proxy does not read from it.
//!
//! A client's FIN waits behind the data that the proxy has no room for. Only a reset shows that it
//! is gone: the client's own, or its kernel's reply to a keepalive probe. A client that merely
//! waits is never taken for one that has left.

use super::stream::Stream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// An event for the reset would need a second descriptor, which costs more than this timer.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A periodic check of a socket. It has a timer only while it is polled.
#[derive(Debug, Default)]
pub(crate) struct ResetCheck(Option<Pin<Box<Sleep>>>);

impl ResetCheck {
    /// Completes once `client` has been reset, or has stopped responding to keepalive probes.
    pub(crate) fn poll(&mut self, client: &Stream, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let timer = self
                .0
                .get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
            ready!(timer.as_mut().poll(context));
            self.0 = None;
            if client.is_broken() {
                return Poll::Ready(());
            }
        }
    }
}
