//! The last response to each client, so that a retried write is applied only once.
//!
//! Which clients are cached is replicated, and never depends on the size of a response: versions
//! word their messages differently. Beyond a budget, the oldest responses lose only their lists of
//! objects and errors. A retry then still gets the outcome of its write and the mesh index.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use super::{ApplyResult, Rejection, WriteOutcome};
use crate::heap::{ARC_HEADER_BYTES, allocated, arc_bytes, tree_entry_bytes};
use crate::limits::{MAX_CACHED_RESPONSES, MAX_EXPIRIES_PER_ENTRY, RESPONSE_TTL_ENTRIES};

/// The budget for responses that have details. It fits the largest write, or over 100,000 changed
/// objects with usual names, which is far more than a cluster commits while one client retries.
const MAX_DETAIL_BYTES: usize = 4 << 20;
/// The part of a rejection's message that is no detail. Only a quoted input makes one longer.
const SUMMARY_BYTES: usize = 256;
/// A session's part of the trees' inner nodes, which also keep the names of some evicted clients.
const INNER_NODE_BYTES: usize = 24;

/// The log index of a client's last write, and the client.
type AgeKey = (u64, Arc<str>);

#[derive(Clone, Debug, Default)]
pub struct ResponseCache {
    sessions: OrdMap<Arc<str>, Arc<ClientSession>>,
    /// All clients, in order of eviction.
    by_age: OrdSet<AgeKey>,
    /// The clients whose response has details, in the same order.
    detailed: OrdSet<AgeKey>,
    bytes: usize,
    /// The part of `bytes` that the responses of `detailed` take.
    detail_bytes: usize,
    trimmed: u64,
}

impl PartialEq for ResponseCache {
    /// The other fields are derived, or local to this process.
    fn eq(&self, other: &Self) -> bool {
        self.sessions == other.sessions
    }
}

/// A client's last write and its response.
#[derive(Debug, PartialEq)]
pub(crate) struct ClientSession {
    pub(crate) sequence: u64,
    pub(crate) log_index: u64,
    /// A decoded response takes four times the memory.
    encoded: Box<[u8]>,
    has_details: bool,
}

impl ClientSession {
    pub(crate) fn new(sequence: u64, log_index: u64, applied: &ApplyResult) -> Self {
        // Omit unchanged objects. Reapplying a whole mesh would otherwise cache ten thousand.
        let objects = applied.objects.iter();
        let changed = objects.filter(|object| object.outcome() != WriteOutcome::Unchanged);
        let cached = ApplyResult {
            objects: changed.cloned().collect(),
            rejection: applied.rejection.clone(),
            ..*applied
        };
        let is_long = |rejection: &Rejection| {
            !rejection.problems.is_empty() || rejection.message.len() > SUMMARY_BYTES
        };
        Self {
            sequence,
            log_index,
            encoded: cached.encode()[..].into(),
            has_details: !cached.objects.is_empty() || cached.rejection.iter().any(is_long),
        }
    }

    pub(crate) fn encoded_response(&self) -> Bytes {
        Bytes::copy_from_slice(&self.encoded)
    }

    pub(crate) fn response(&self) -> ApplyResult {
        ApplyResult::decode(self.encoded_response()).expect("the session encoded these bytes")
    }

    fn without_details(&self) -> Self {
        let mut response = self.response();
        response.objects.clear();
        if let Some(rejection) = &mut response.rejection {
            // The first error says more than the message that introduces the list.
            if let Some(first) = rejection.problems.first() {
                rejection.message = format!("{}: {}", first.key, first.message);
            }
            rejection.problems.clear();
            let end = rejection.message.floor_char_boundary(SUMMARY_BYTES);
            rejection.message.truncate(end);
        }
        Self::new(self.sequence, self.log_index, &response)
    }

    /// Returns the memory of the session and of its entries in the cache.
    fn bytes(&self, client: &str) -> usize {
        let indexes = 1 + usize::from(self.has_details);
        let entries = tree_entry_bytes::<(Arc<str>, Arc<Self>)>()
            + INNER_NODE_BYTES
            + indexes * tree_entry_bytes::<AgeKey>()
            + allocated(ARC_HEADER_BYTES + client.len());
        entries + arc_bytes::<Self>() + allocated(self.encoded.len())
    }

    fn detail_bytes(&self) -> usize {
        tree_entry_bytes::<AgeKey>() + allocated(self.encoded.len())
    }
}

impl ResponseCache {
    /// Returns the number of clients that have a cached response.
    pub fn client_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the memory in use.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns how many responses have lost their details since this cache was loaded.
    pub const fn trimmed(&self) -> u64 {
        self.trimmed
    }

    pub(crate) fn get(&self, client: &str) -> Option<&ClientSession> {
        self.sessions.get(client).map(|session| &**session)
    }

    /// Iterates over the sessions, ordered by client.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &ClientSession)> {
        let sessions = self.sessions.iter();
        sessions.map(|(client, session)| (&**client, &**session))
    }

    /// Replaces a client's session, and keeps the cache within its limits.
    pub(crate) fn insert(&mut self, client: &str, session: ClientSession) {
        self.put(client, session);
        if self.sessions.len() > MAX_CACHED_RESPONSES
            && let Some((_, oldest)) = self.by_age.get_min().cloned()
        {
            self.remove(&oldest);
        }
        while self.detail_bytes > MAX_DETAIL_BYTES
            && let Some((_, oldest)) = self.detailed.get_min().cloned()
        {
            let summary = self.sessions[&oldest].without_details();
            self.put(&oldest, summary);
            self.trimmed += 1;
        }
    }

    /// Evicts a bounded number of the sessions that are too old at `log_index`.
    pub(crate) fn expire(&mut self, log_index: u64) {
        for _ in 0..MAX_EXPIRIES_PER_ENTRY {
            match self.by_age.get_min() {
                Some((written, client)) if written + RESPONSE_TTL_ENTRIES <= log_index => {
                    let client = Arc::clone(client);
                    self.remove(&client);
                }
                _ => return,
            }
        }
    }

    fn put(&mut self, client: &str, session: ClientSession) {
        // Inner nodes of a tree keep copies of removed keys, so reuse the allocation.
        let client = self.remove(client).unwrap_or_else(|| client.into());
        let key = (session.log_index, Arc::clone(&client));
        self.bytes += session.bytes(&client);
        if session.has_details {
            self.detail_bytes += session.detail_bytes();
            self.detailed.insert(key.clone());
        }
        self.by_age.insert(key);
        self.sessions.insert(client, Arc::new(session));
    }

    /// Removes a client's session, and returns the stored name of the client.
    fn remove(&mut self, client: &str) -> Option<Arc<str>> {
        let (client, session) = self.sessions.remove_with_key(client)?;
        self.bytes -= session.bytes(&client);
        let key = (session.log_index, client);
        if session.has_details {
            self.detail_bytes -= session.detail_bytes();
            self.detailed.remove(&key);
        }
        self.by_age.remove(&key);
        Some(key.1)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::limits::MAX_OBJECTS_PER_WRITE;
    use crate::{Kind, Name, ObjectKey, ObjectOutcome, ObjectProblem, RejectionCode};

    fn key() -> ObjectKey {
        ObjectKey::new(Kind::Service, Name::new("n".repeat(63), "s".repeat(253)))
    }

    /// Returns the largest response to a write.
    fn created(index: u64) -> ApplyResult {
        let outcome = ObjectOutcome {
            key: key(),
            outcome: WriteOutcome::Created.into(),
        };
        ApplyResult {
            index,
            objects: vec![outcome; MAX_OBJECTS_PER_WRITE],
            ..ApplyResult::default()
        }
    }

    #[test]
    fn beyond_the_budget_old_responses_keep_their_outcome() {
        let problem = ObjectProblem {
            key: key(),
            path: "spec".to_owned(),
            message: "é".repeat(1_000),
        };
        let rejection = Rejection {
            problems: vec![problem],
            ..Rejection::new(RejectionCode::BrokenReferences, "nothing was written")
        };
        let responses = [ApplyResult::rejected(1, rejection), created(2), created(3)];
        let mut cache = ResponseCache::default();
        for response in &responses {
            let session = ClientSession::new(7, response.index, response);
            cache.insert(&format!("cli-{}", response.index), session);
        }
        assert_eq!((cache.client_count(), cache.trimmed()), (3, 2));
        assert!(cache.bytes() < MAX_DETAIL_BYTES);

        let response = |client: &str| cache.get(client).unwrap().response();
        let rejection = response("cli-1").into_result().unwrap_err();
        assert_eq!(rejection.code(), RejectionCode::BrokenReferences);
        assert_eq!(rejection.message.len(), SUMMARY_BYTES);
        let summary = ApplyResult {
            index: 2,
            ..ApplyResult::default()
        };
        assert_eq!(response("cli-2"), summary);
        assert!(response("cli-3") == responses[2]);

        cache.expire(3 + RESPONSE_TTL_ENTRIES);
        assert_eq!((cache.bytes(), cache.detail_bytes), (0, 0));
    }
}
