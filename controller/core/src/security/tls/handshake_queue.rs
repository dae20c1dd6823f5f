//! The order in which waiting connections get their TLS handshake: urgent ones first, and then the
//! newest.
//!
//! A whole mesh reconnects after an outage, and a proxy gives up on an attempt after three seconds.
//! In the order of arrival, every handshake would be for a client that is about to give up, so none
//! would ever succeed.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use xds_api::node::URGENT_ALPN;

use crate::util::backlog::Backlog;
use crate::util::rate_limit::{Rate, TokenBucket};

/// Any client can claim to be urgent, so another gets a slot after this many.
const MAX_URGENT_RUN: usize = 3;
/// Fits a ClientHello with a post-quantum key share and a session ticket.
const HELLO_BYTES: usize = 4096;
/// Such a ClientHello spans two segments, and a socket with unread bytes does not signal the second.
const HELLO_ATTEMPTS: usize = 4;
const SEGMENT_DELAY: Duration = Duration::from_millis(2);

type SlotSender = oneshot::Sender<OwnedSemaphorePermit>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakePriority {
    /// The client cannot carry traffic without this connection.
    Urgent,
    Ordinary,
}

impl HandshakePriority {
    /// Reads a connection's ClientHello without consuming it. One that stays incomplete is ordinary.
    pub(super) async fn peek(socket: &TcpStream) -> io::Result<Self> {
        let mut bytes = vec![0; HELLO_BYTES];
        for _ in 0..HELLO_ATTEMPTS {
            let length = socket.peek(&mut bytes).await?;
            if let Some(priority) = Self::parse(&bytes[..length]) {
                return Ok(priority);
            }
            tokio::time::sleep(SEGMENT_DELAY).await;
        }
        Ok(Self::Ordinary)
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut parser = Acceptor::default();
        parser.read_tls(&mut bytes).ok()?;
        let parsed = parser.accept().ok()??;
        let hello = parsed.client_hello();
        let is_urgent = hello
            .alpn()
            .into_iter()
            .flatten()
            .any(|protocol| protocol == URGENT_ALPN);
        Some(if is_urgent {
            Self::Urgent
        } else {
            Self::Ordinary
        })
    }
}

/// The connections of one port that wait for a handshake slot.
#[derive(Debug)]
pub(super) struct HandshakeQueue {
    waiting: Mutex<Waiters>,
    arrived: Notify,
    backlog: Option<&'static Backlog>,
}

/// Each list has the oldest first.
#[derive(Debug, Default)]
struct Waiters {
    urgent: VecDeque<SlotSender>,
    ordinary: VecDeque<SlotSender>,
    /// The urgent connections since the last ordinary one.
    urgent_run: usize,
}

impl Waiters {
    fn push(&mut self, priority: HandshakePriority, sender: SlotSender) {
        let list = match priority {
            HandshakePriority::Urgent => &mut self.urgent,
            HandshakePriority::Ordinary => &mut self.ordinary,
        };
        while list.pop_front_if(|oldest| oldest.is_closed()).is_some() {}
        list.push_back(sender);
    }

    fn pop(&mut self) -> Option<SlotSender> {
        while self
            .ordinary
            .pop_back_if(|newest| newest.is_closed())
            .is_some()
        {}
        if (self.urgent_run < MAX_URGENT_RUN || self.ordinary.is_empty())
            && let Some(urgent) = self.urgent.pop_back()
        {
            self.urgent_run += 1;
            return Some(urgent);
        }
        self.urgent_run = 0;
        self.ordinary.pop_back()
    }
}

impl HandshakeQueue {
    /// Creates a queue whose connections count in `backlog`.
    pub(super) fn new(backlog: Option<&'static Backlog>) -> Self {
        Self {
            waiting: Mutex::default(),
            arrived: Notify::new(),
            backlog,
        }
    }

    /// Waits for a slot. Dropping the future leaves the queue, and uses none of the rate.
    pub(super) async fn slot(&self, priority: HandshakePriority) -> OwnedSemaphorePermit {
        let (sender, slot) = oneshot::channel();
        let _counted = self.backlog.map(Backlog::enter);
        self.waiting.lock().push(priority, sender);
        self.arrived.notify_one();
        slot.await
            .expect("a sender is dropped only after its receiver")
    }

    /// Hands out `slots` slots, no faster than `rate`, and at least `throttle` apart.
    pub(super) async fn dispatch(
        &self,
        slots: usize,
        rate: Rate,
        throttle: impl Fn() -> Duration,
    ) -> Infallible {
        let (slots, mut bucket) = (Arc::new(Semaphore::new(slots)), TokenBucket::default());
        loop {
            let delay = bucket.reserve(rate, Instant::now()).max(throttle());
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            // The first configuration costs several handshakes. Runnable tasks usually go first
            // here, so a busy controller admits clients more slowly than its rate allows.
            tokio::task::yield_now().await;
            let slot = Arc::clone(&slots).acquire_owned().await;
            let mut slot = slot.expect("the semaphore is never closed");
            while let Err(unclaimed) = self.next().await.send(slot) {
                slot = unclaimed;
            }
        }
    }

    async fn next(&self) -> SlotSender {
        loop {
            if let Some(next) = self.waiting.lock().pop() {
                return next;
            }
            self.arrived.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HandshakePriority::{Ordinary, Urgent};
    use super::*;

    #[test]
    fn urgent_connections_go_first_without_starving_the_others() {
        let mut waiters = Waiters::default();
        let mut receivers = Vec::new();
        for name in "ABCDEabc".chars() {
            let (sender, receiver) = oneshot::channel();
            waiters.push(
                if name.is_uppercase() {
                    Urgent
                } else {
                    Ordinary
                },
                sender,
            );
            receivers.push((name, receiver));
        }
        // A client that has given up must not use the turn of the ordinary ones.
        receivers.pop();

        let mut order = String::new();
        while waiters.pop().is_some() {
            let served = receivers.extract_if(.., |(_, receiver)| {
                matches!(
                    receiver.try_recv(),
                    Err(oneshot::error::TryRecvError::Closed)
                )
            });
            order.extend(served.map(|(name, _)| name));
        }
        assert_eq!(order, "EDCbBAa");
    }
}
