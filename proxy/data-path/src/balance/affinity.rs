//! Session affinity as in kube-proxy: a client keeps its endpoint when others are added, until that
//! endpoint goes or the client has been idle for the timeout.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The limit on remembered sessions, about 1 MB. A sidecar has one for each Service, and a gateway
/// one for each client. Beyond the limit, new clients follow the hash alone.
const MAX_SESSIONS: usize = 14_000;
/// The least time between two searches of a full table for expired sessions.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The sessions of one workload. Cheap to clone. All workers share it, so that they agree.
#[derive(Debug, Clone, Default)]
pub struct Affinities(Arc<Mutex<SessionTable>>);

#[derive(Debug, Default)]
struct SessionTable {
    sessions: HashMap<SessionKey, Session>,
    swept: Option<Instant>,
}

/// The hashes of a cluster's name and of a client's address.
pub(super) type SessionKey = (u64, u64);

#[derive(Debug)]
struct Session {
    /// The endpoint's hash.
    endpoint: u64,
    expires: Instant,
}

impl Affinities {
    /// Returns the hash of the session's endpoint, and extends the session. It gets the endpoint
    /// `fresh` if it is new or has expired, or if its endpoint is no longer listed.
    pub(super) fn renew(
        &self,
        key: SessionKey,
        fresh: u64,
        is_listed: impl Fn(u64) -> bool,
        timeout: Duration,
        now: Instant,
    ) -> u64 {
        let mut table = self.0.lock();
        let known = table.sessions.get(&key);
        let kept = known.filter(|it| now < it.expires && is_listed(it.endpoint));
        let (endpoint, is_known) = (kept.map_or(fresh, |it| it.endpoint), known.is_some());
        if let Some(expires) = now.checked_add(timeout)
            && (is_known || table.make_space(now))
        {
            table.sessions.insert(key, Session { endpoint, expires });
        }
        endpoint
    }
}

impl SessionTable {
    /// Returns whether another session fits.
    fn make_space(&mut self, now: Instant) -> bool {
        let is_due = self.swept.is_none_or(|swept| now - swept >= SWEEP_INTERVAL);
        if self.sessions.len() >= MAX_SESSIONS && is_due {
            self.sessions.retain(|_, session| now < session.expires);
            self.swept = Some(now);
        }
        self.sessions.len() < MAX_SESSIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_takes_new_sessions_once_old_ones_expire() {
        let (affinities, now) = (Affinities::default(), Instant::now());
        let renew = |client, fresh, now| {
            affinities.renew((0, client), fresh, |_| true, SWEEP_INTERVAL, now)
        };
        let clients = 0..=MAX_SESSIONS as u64;
        clients.clone().for_each(|client| _ = renew(client, 1, now));
        let (first, last) = clients.into_inner();
        assert_eq!((renew(first, 2, now), renew(last, 2, now)), (1, 2));
        let later = now + SWEEP_INTERVAL;
        assert_eq!((renew(last, 3, later), renew(last, 4, later)), (3, 3));
    }
}
