//! The stream's side of the client registry, through which it reports its progress and is woken.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Instant;

use super::{ClientRegistry, StreamRecord};
use crate::interest::{Interest, StreamId};
use crate::session::Session;

/// A stream's entry in the registry. Unregisters it on drop.
#[derive(Debug)]
pub(crate) struct StreamHandle {
    registry: Arc<ClientRegistry>,
    record: Arc<StreamRecord>,
    /// The stream's entry in the index, and the session's revision of it.
    interest: Arc<Interest>,
    interest_revision: Option<u64>,
}

impl StreamHandle {
    pub(super) fn new(registry: Arc<ClientRegistry>, record: Arc<StreamRecord>) -> Self {
        Self {
            registry,
            record,
            interest: Arc::new(Interest::none()),
            interest_revision: None,
        }
    }

    pub(crate) fn id(&self) -> StreamId {
        self.record.id
    }

    /// `<namespace>/<workload>`.
    pub(crate) fn node(&self) -> &str {
        &self.record.client.node
    }

    /// Returns the client's user agent.
    pub(crate) fn agent(&self) -> &str {
        &self.record.client.agent
    }

    /// Consumes a pending notification, and registers `waker` to be woken by the next.
    pub(crate) fn take_notified(&self, waker: &Waker) -> bool {
        self.record.waker.register(waker);
        self.record.notified.swap(false, Ordering::AcqRel)
    }

    /// Pauses a session that has nothing to send, until a change affects it or until `wake_at`.
    pub(crate) fn pause(&mut self, session: &Session, now: Instant, wake_at: Instant) {
        self.record_progress(session, now, wake_at);
        let id = self.record.id;
        let revision = Some(session.interest_revision());
        if std::mem::replace(&mut self.interest_revision, revision) != revision {
            let old = std::mem::replace(&mut self.interest, Arc::new(session.interest()));
            self.registry
                .interests
                .lock()
                .update(id, &old, &self.interest);
        }
        self.record_interest();
        let is_paused = self
            .registry
            .interests
            .lock()
            .pause(id, session.examined().sequence);
        if !is_paused {
            self.record.notify();
        }
    }

    /// Resumes a session, if it is paused. It skips the changes that have not affected it, and must
    /// then advance to the published snapshot.
    pub(crate) fn resume(&self, session: &mut Session) {
        let mut progress = self.record.progress();
        if let Some(position) = self.registry.interests.lock().resume(self.record.id) {
            progress.skip_to(position);
            session.skip_to(position);
        }
    }

    fn record_interest(&self) {
        let mut progress = self.record.progress();
        if progress.lagging_since.is_none() {
            progress.acked_interest = Arc::clone(&self.interest);
        } else if progress.acked_interest != self.interest {
            progress.acked_interest = Arc::new(Interest::Everything);
        }
    }

    fn record_progress(&self, session: &Session, now: Instant, wake_at: Instant) {
        let (acks, nack) = (session.acks(), session.nack());
        // Such a client lags, but its indexes advance: it still receives routes and endpoints, and
        // must not stall the changes that wait for those.
        let is_frozen = session.lacks_instance();
        let clean = session.is_idle() && nack.is_none() && !is_frozen;
        let mut progress = self.record.progress();
        let progressed = !is_frozen && acks.acked_through() > progress.clean_through;
        progress.position = session.examined();
        progress.clean_through = acks.acked_through();
        progress.answered_through = acks.answered_through();
        progress.refused_through = acks.nacked_through();
        progress.lagging_since = match progress.lagging_since {
            _ if clean => None,
            Some(since) if !progressed => Some(since),
            _ => Some(now),
        };
        progress.nack = nack.unwrap_or_default();
        progress.resources = session.resource_count() as u64;
        progress.older_level = session.older_level();
        progress.sending_since = None;
        progress.wake_at = wake_at;
    }

    /// Records that the connection was handed data to send.
    pub(crate) fn mark_sending(&self, now: Instant) {
        let mut progress = self.record.progress();
        progress.sending_since = Some(now);
        progress.lagging_since.get_or_insert(now);
    }

    /// Adds to the count of resource bytes sent.
    pub(crate) fn record_sent(&self, bytes: u64) {
        self.record.progress().resource_bytes += bytes;
    }
}

impl Drop for StreamHandle {
    fn drop(&mut self) {
        let id = self.record.id;
        let unaffected = self.registry.interests.lock().unaffected_through(id);
        if let Some(position) = unaffected {
            self.record.progress().skip_to(position);
        }
        self.registry.closed.lock().insert(&self.record);
        self.registry.records().remove(&id);
        let key = self.record.key();
        self.registry.by_node.lock().remove(&key);
        self.registry.limited.lock().remove(&key);
        let mut interests = self.registry.interests.lock();
        interests.update(id, &self.interest, &Interest::none());
        interests.resume(id);
    }
}
