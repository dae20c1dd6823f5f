//! Keeps idle connections from starving a request in an HTTP/1 server's listen queue.
//!
//! Some servers, such as Apache's prefork, give each connection a worker until it closes. When kept
//! connections hold all workers, a further one still connects, but waits in the listen queue. Its
//! request has been written and cannot move, so a kept connection must close.
//!
//! A proxy cannot see that queue. It sees only that the first request of a new connection takes
//! longer than a request on a kept one did, which a slow request does too. So each new connection
//! closes at most one kept connection: enough to get a worker, and little harm if it had one.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How much longer than another request a new connection's first one may take. A connection that is
/// in demand is also kept this long, so that a server which is only slow to accept does not spend
/// its time on reconnections.
const GRACE: Duration = Duration::from_millis(10);
/// A connection is in demand if a request takes it within this time. Its worker is idle meanwhile.
const DEMAND_TIMEOUT: Duration = Duration::from_millis(1);

/// When a kept connection was closed for a waiter.
type WorkerFreed = Arc<OnceLock<Instant>>;

/// The queue of each plaintext server. Each thread has a pool of its own, as does each client whose
/// address is preserved, and one pool's connections can starve another's.
static QUEUES: Mutex<BTreeMap<SocketAddr, Weak<ListenQueue>>> = Mutex::new(BTreeMap::new());

/// The new connections to one server that have had no response, and have not closed a kept one.
#[derive(Debug, Default)]
pub(in crate::http) struct ListenQueue {
    /// The key in [`QUEUES`].
    server: Option<SocketAddr>,
    waiters: Mutex<Waiters>,
    /// Spares most requests the lock, which all threads share.
    has_waiters: AtomicBool,
}

#[derive(Debug, Default)]
struct Waiters {
    next_ticket: u64,
    /// The server accepts them in the order of their tickets.
    by_ticket: BTreeMap<u64, WaiterEntry>,
}

#[derive(Debug)]
struct WaiterEntry {
    since: Instant,
    worker_freed: WorkerFreed,
}

/// A new connection's place in a [`ListenQueue`], which it leaves on drop.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    queue: &'a ListenQueue,
    ticket: u64,
    worker_freed: WorkerFreed,
}

/// The times of a connection's requests.
#[derive(Debug)]
pub(in crate::http) struct RequestTimes {
    last_began: Instant,
    first_ended: Option<Instant>,
    /// Set during the first request.
    worker_freed: Option<WorkerFreed>,
}

/// The history of a connection that is between two requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeptHistory {
    kept_since: Instant,
    pub(super) idle_since: Instant,
    last_request: Duration,
}

/// The fate of a connection that is between two requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    Keep,
    /// A new connection is overdue at this time, unless it gets its response first.
    KeepUntil(Instant),
    Close,
}

impl RequestTimes {
    /// Starts the times of a new connection, whose first request begins `now`.
    pub(in crate::http) fn new(now: Instant) -> Self {
        Self {
            last_began: now,
            first_ended: None,
            worker_freed: None,
        }
    }

    /// Links the first request to its place in the queue.
    pub(super) fn follow(&mut self, waiter: &Waiter<'_>) {
        self.worker_freed = Some(waiter.worker_freed.clone());
    }

    pub(super) fn begin(&mut self, now: Instant) {
        self.last_began = now;
    }

    pub(super) fn end(&mut self, now: Instant) -> KeptHistory {
        // If the time in the listen queue counted, each waiter would wait longer than the last.
        if let Some(freed) = self.worker_freed.take().and_then(|it| it.get().copied()) {
            self.last_began = freed;
        }
        KeptHistory {
            kept_since: *self.first_ended.get_or_insert(now),
            idle_since: now,
            last_request: now - self.last_began,
        }
    }
}

impl ListenQueue {
    /// Returns the queue that all pools of `server` in this process share.
    pub(super) fn shared(server: SocketAddr) -> Arc<Self> {
        let mut queues = QUEUES.lock();
        if let Some(queue) = queues.get(&server).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Arc::new(Self {
            server: Some(server),
            waiters: Mutex::default(),
            has_waiters: AtomicBool::new(false),
        });
        queues.insert(server, Arc::downgrade(&queue));
        queue
    }

    pub(super) fn join(&self, now: Instant) -> Waiter<'_> {
        let mut waiters = self.waiters.lock();
        let ticket = waiters.next_ticket;
        waiters.next_ticket += 1;
        let worker_freed = WorkerFreed::default();
        let entry = WaiterEntry {
            since: now,
            worker_freed: worker_freed.clone(),
        };
        waiters.by_ticket.insert(ticket, entry);
        self.has_waiters.store(true, Relaxed);
        Waiter {
            queue: self,
            ticket,
            worker_freed,
        }
    }

    /// Offers a kept connection to the first waiter. If that is overdue, it leaves the queue, and
    /// the caller must close the connection.
    pub(super) fn offer(&self, kept: KeptHistory, now: Instant) -> Retention {
        if !self.has_waiters.load(Relaxed) {
            return Retention::Keep;
        }
        let mut waiters = self.waiters.lock();
        let Some(first) = waiters.by_ticket.first_entry() else {
            return Retention::Keep;
        };
        // A server that had accepted the waiter would have responded by about this time.
        let overdue_at = first.get().since + kept.last_request + GRACE;
        let turn_ends = (kept.kept_since + GRACE).min(kept.idle_since + DEMAND_TIMEOUT);
        let closes_at = overdue_at.max(turn_ends);
        if now < closes_at {
            return Retention::KeepUntil(closes_at);
        }
        first.remove().worker_freed.get_or_init(|| now);
        self.has_waiters
            .store(!waiters.by_ticket.is_empty(), Relaxed);
        Retention::Close
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = self.queue.waiters.lock();
        waiters.by_ticket.remove(&self.ticket);
        let has_waiters = !waiters.by_ticket.is_empty();
        self.queue.has_waiters.store(has_waiters, Relaxed);
    }
}

impl Drop for ListenQueue {
    fn drop(&mut self) {
        let Some(server) = self.server else { return };
        let mut queues = QUEUES.lock();
        // Another thread may already have replaced the entry.
        if queues.get(&server).is_some_and(|it| it.strong_count() == 0) {
            queues.remove(&server);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a function that converts milliseconds into instants.
    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |millis| start + Duration::from_millis(millis)
    }

    /// Returns the history after requests that began and ended at these times.
    fn history(first: [Instant; 2], later: &[[Instant; 2]]) -> KeptHistory {
        let mut times = RequestTimes::new(first[0]);
        let mut history = times.end(first[1]);
        for [began, ended] in later {
            times.begin(*began);
            history = times.end(*ended);
        }
        history
    }

    #[test]
    fn a_waiter_is_overdue_once_it_has_taken_longer_than_a_kept_connections_request() {
        let at = clock();
        let queue = ListenQueue::default();
        let kept = history([at(0), at(100)], &[]);
        assert_eq!(queue.offer(kept, at(100)), Retention::Keep);
        let _waiter = queue.join(at(50));
        assert_eq!(queue.offer(kept, at(100)), Retention::KeepUntil(at(160)));
        assert_eq!(queue.offer(kept, at(160)), Retention::Close);
    }

    #[test]
    fn a_waiter_closes_one_connection_and_none_after_its_response() {
        let at = clock();
        let queue = ListenQueue::default();
        let kept = history([at(0), at(1)], &[]);
        let _waiters = [queue.join(at(0)), queue.join(at(0))];
        drop(queue.join(at(0)));
        for expected in [Retention::Close, Retention::Close, Retention::Keep] {
            assert_eq!(queue.offer(kept, at(60_000)), expected);
        }
    }

    #[test]
    fn an_accepted_connection_serves_quick_requests_for_a_while() {
        let at = clock();
        let queue = ListenQueue::default();
        let _waiter = queue.join(at(1));
        let kept = history([at(0), at(500)], &[[at(500), at(501)]]);
        assert_eq!(queue.offer(kept, at(501)), Retention::KeepUntil(at(502)));
        let kept = history([at(0), at(500)], &[[at(509), at(510)]]);
        assert_eq!(queue.offer(kept, at(510)), Retention::Close);
    }

    #[test]
    fn one_waiters_time_in_the_queue_does_not_delay_the_next() {
        let at = clock();
        let queue = ListenQueue::default();
        let first = queue.join(at(0));
        let mut times = RequestTimes::new(at(0));
        times.follow(&first);
        let _second = queue.join(at(900));
        let kept = history([at(0), at(100)], &[]);
        assert_eq!(queue.offer(kept, at(1_000)), Retention::Close);
        let kept = times.end(at(1_100));
        assert_eq!(queue.offer(kept, at(1_101)), Retention::Close);
    }

    #[test]
    fn pools_share_a_queue_until_the_last_is_dropped() {
        let server = SocketAddr::from(([192, 0, 2, 1], 80));
        let queues = [ListenQueue::shared(server), ListenQueue::shared(server)];
        assert!(Arc::ptr_eq(&queues[0], &queues[1]));
        drop(queues);
        assert!(!QUEUES.lock().contains_key(&server));
    }
}
