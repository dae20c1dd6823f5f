//! Who has renewed when, and whose lease has ended. Pure: the time comes in as an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::LEASE_TTL;
use crate::model::{Mesh, Name};

/// So many may always end together: a host that dies takes a few workloads with it.
const MIN_EXPIRY_BUDGET: usize = 3;
/// Of all instances this part may end within one lease's time. More at once is likelier an outage of the control plane,
/// of its network or of its clock, and must never empty the mesh's endpoints.
const MAX_EXPIRY_PERCENT: usize = 30;
/// After so long it was no outage, if at least as many others have renewed all the time.
const RETAIN_FOR: Duration = Duration::from_secs(3 * LEASE_TTL.as_secs());
/// Looks further apart than this mean that the process stood still: then nobody could have renewed.
const STALL_THRESHOLD: Duration = Duration::from_secs(4);

/// A lease's name: an instance of one process.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct LeaseKey {
    pub(super) name: Name,
    pub(super) generation: u64,
}

/// What a look at the table found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ExpiredLeases {
    /// To be taken out.
    pub(super) expired: Vec<LeaseKey>,
    /// Ended too, but held back: too many at once.
    pub(super) retained: usize,
}

/// The leases of all instances in the agreed mesh that registered themselves. An instance without an entry gets a whole lease from when it is first
/// seen: a new leader starts with an empty table, so nobody is taken out for what an election cost.
#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    expires_at: HashMap<LeaseKey, Instant>,
    /// Those that were to be taken out lately, and when that was said last. One may still be there: a write can fail.
    recently_expired: HashMap<LeaseKey, Instant>,
    /// Since when some have been held back.
    retained_since: Option<Instant>,
    last_check: Option<Instant>,
}

impl LeaseTable {
    /// Renews a lease, known or not: the mesh decides whether it exists.
    pub(super) fn renew(&mut self, lease: LeaseKey, now: Instant) {
        self.expires_at.insert(lease, now + LEASE_TTL);
    }

    /// Whether there is such a lease.
    pub(super) fn contains(&self, lease: &LeaseKey) -> bool {
        self.expires_at.contains_key(lease)
    }

    /// Forgets everything: leadership has changed.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Compares the table with the mesh and says whose lease has ended at `now`.
    pub(super) fn expire(&mut self, mesh: &Mesh, now: Instant) -> ExpiredLeases {
        if self
            .last_check
            .is_some_and(|last| now.duration_since(last) > STALL_THRESHOLD)
        {
            self.expires_at
                .values_mut()
                .for_each(|deadline| *deadline = now + LEASE_TTL);
        }
        self.last_check = Some(now);
        let mut current = HashMap::with_capacity(mesh.instances().len());
        let mut expired = Vec::new();
        let instances = mesh.instances().iter();
        // A pod has no lease: Kubernetes says when it is gone.
        for (name, entry) in instances.filter(|(_, entry)| entry.instance.source.is_none()) {
            let lease = LeaseKey {
                name: name.clone(),
                generation: entry.instance.generation,
            };
            let deadline = self
                .expires_at
                .get(&lease)
                .copied()
                .unwrap_or(now + LEASE_TTL);
            if deadline <= now {
                expired.push(lease.clone());
            }
            current.insert(lease, deadline);
        }
        self.expires_at = current;
        self.limit_mass_expiry(expired, now)
    }

    /// Counts over a whole lease's time: renewals are spread over it, so an outage's victims trickle in.
    fn limit_mass_expiry(&mut self, mut expired: Vec<LeaseKey>, now: Instant) -> ExpiredLeases {
        self.recently_expired
            .retain(|_, at| now.duration_since(*at) <= LEASE_TTL);
        let removed = self.recently_expired.keys();
        let removed = removed.filter(|lease| !self.expires_at.contains_key(lease));
        let recent = removed.count();
        let total = self.expires_at.len() + recent;
        let budget = MIN_EXPIRY_BUDGET.max(total * MAX_EXPIRY_PERCENT / 100);
        if recent + expired.len() > budget {
            let since = *self.retained_since.get_or_insert(now);
            let live = self.expires_at.len() - expired.len();
            if now.duration_since(since) < RETAIN_FOR || live < expired.len() {
                return ExpiredLeases {
                    expired: Vec::new(),
                    retained: expired.len(),
                };
            }
        }
        self.retained_since = None;
        expired.sort();
        let reported = expired.iter().map(|lease| (lease.clone(), now));
        self.recently_expired.extend(reported);
        ExpiredLeases {
            expired,
            retained: 0,
        }
    }
}
