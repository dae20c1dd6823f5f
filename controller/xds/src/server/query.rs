//! Broadcasts a query to some of this controller's streams. Each replies from its own session
//! between two steps of its work.

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, mpsc, watch};
use tokio::time::Instant;

use crate::cache::ResourceCache;
use crate::clients::{ClientRegistry, StreamHandle};
use crate::interest::StreamId;
use crate::session::Session;

/// A stream that is blocked on a slow client misses this timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The stream that is answering a query.
#[derive(Debug, Clone, Copy)]
pub(super) struct StreamContext<'a> {
    pub(super) cache: &'a ResourceCache,
    pub(super) session: &'a Session,
    pub(super) handle: &'a StreamHandle,
    /// Whether the stream serves a single resource type.
    pub(super) single_type: bool,
}

/// A query for some streams. A stream holds it only while it replies.
pub(super) trait StreamQuery: Debug + Send + Sync {
    /// Returns whether a stream of a node replies. The others are not woken.
    fn selects(&self, stream: StreamId, node: &str) -> bool;

    /// Computes and sends one stream's reply.
    fn respond(&self, stream: StreamContext<'_>);
}

/// The channel on which streams receive queries.
pub(super) type QueryReceiver = watch::Receiver<Option<Weak<dyn StreamQuery>>>;

/// Broadcasts one query at a time.
#[derive(Debug)]
pub(super) struct QueryBroadcaster {
    clients: Arc<ClientRegistry>,
    queries: watch::Sender<Option<Weak<dyn StreamQuery>>>,
    lock: Mutex<()>,
}

/// Exclusive permission to broadcast, until dropped.
#[derive(Debug)]
pub(super) struct QueryPermit<'a> {
    broadcaster: &'a QueryBroadcaster,
    _guard: MutexGuard<'a, ()>,
}

impl QueryBroadcaster {
    pub(super) fn new(clients: Arc<ClientRegistry>) -> Self {
        Self {
            clients,
            queries: watch::Sender::new(None),
            lock: Mutex::new(()),
        }
    }

    pub(super) fn subscribe(&self) -> QueryReceiver {
        self.queries.subscribe()
    }

    /// Waits until no other query is running.
    pub(super) async fn acquire(&self) -> QueryPermit<'_> {
        QueryPermit {
            broadcaster: self,
            _guard: self.lock.lock().await,
        }
    }
}

impl QueryPermit<'_> {
    /// Broadcasts the query that `query` builds from the reply channel, and collects replies until
    /// all arrive or the timeout expires. Returns how many streams did not reply.
    pub(super) async fn broadcast<A, Q: StreamQuery + 'static>(
        &self,
        query: impl FnOnce(mpsc::Sender<A>) -> Q,
        mut on_reply: impl FnMut(A),
    ) -> u32 {
        let queries = &self.broadcaster.queries;
        let clients = &self.broadcaster.clients;
        // One slot for each queried stream. Streams opened later can be ignored.
        let (replies, mut inbox) = mpsc::channel(queries.receiver_count().max(1));
        let query: Arc<dyn StreamQuery> = Arc::new(query(replies));
        // Count first, because a stream that opens later may not see the query.
        let expected = clients.count(|stream, node| query.selects(stream, node));
        queries.send_replace(Some(Arc::downgrade(&query)));
        clients.notify(|stream, node| query.selects(stream, node));
        let deadline = Instant::now() + REPLY_TIMEOUT;
        for received in 0..expected {
            match tokio::time::timeout_at(deadline, inbox.recv()).await {
                Ok(Some(reply)) => on_reply(reply),
                Ok(None) | Err(_) => return u32::try_from(expected - received).unwrap_or(u32::MAX),
            }
        }
        0
    }
}
