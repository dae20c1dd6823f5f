//! Questions to every stream of this controller. Each answers from its own session, between two steps of its work.

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, mpsc, watch};
use tokio::time::Instant;

use crate::xds::cache::ResourceCache;
use crate::xds::clients::{ClientRegistry, StreamHandle};
use crate::xds::session::Session;

/// How long streams may take to answer. One that is in the middle of writing to a slow client does not.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A stream that is asked.
#[derive(Debug, Clone, Copy)]
pub(super) struct StreamContext<'a> {
    pub(super) cache: &'a ResourceCache,
    pub(super) session: &'a Session,
    pub(super) handle: &'a StreamHandle,
    /// The stream is of one type.
    pub(super) single_type: bool,
}

/// What every stream is asked. A stream holds it no longer than it takes to answer.
pub(super) trait StreamQuery: Debug + Send + Sync {
    /// Lets a stream answer.
    fn respond(&self, stream: StreamContext<'_>);
}

/// Where streams hear questions.
pub(super) type QueryReceiver = watch::Receiver<Option<Weak<dyn StreamQuery>>>;

/// Asks, one question at a time.
#[derive(Debug)]
pub(super) struct QueryBroadcaster {
    clients: Arc<ClientRegistry>,
    queries: watch::Sender<Option<Weak<dyn StreamQuery>>>,
    lock: Mutex<()>,
}

/// The right to ask, until it is dropped.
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

    /// Waits until nobody else asks.
    pub(super) async fn acquire(&self) -> QueryPermit<'_> {
        QueryPermit {
            broadcaster: self,
            _guard: self.lock.lock().await,
        }
    }
}

impl QueryPermit<'_> {
    /// Asks every stream what `question` makes of the way back, and takes in the answers until all are there or the time is up. Answers how many streams were silent.
    pub(super) async fn broadcast<A, Q: StreamQuery + 'static>(
        &self,
        query: impl FnOnce(mpsc::Sender<A>) -> Q,
        mut on_reply: impl FnMut(A),
    ) -> u32 {
        let queries = &self.broadcaster.queries;
        let expected = queries.receiver_count();
        // There is room for every stream that was asked; one that came since is not missed.
        let (replies, mut inbox) = mpsc::channel(expected.max(1));
        let query: Arc<dyn StreamQuery> = Arc::new(query(replies));
        queries.send_replace(Some(Arc::downgrade(&query)));
        self.broadcaster.clients.notify_all();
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
