//! The lease table: tracks renewals and finds expired leases. Pure: time is an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::LEASE_TTL;
use controller_model::{Mesh, Name};

/// This many leases may always expire together, because a dead host takes a few workloads with it.
const MIN_EXPIRY_BUDGET: usize = 3;
/// The share of instances that may expire within one lease period. More than that suggests an
/// outage of the control plane, its network or its clock, which must never empty the mesh's
/// endpoints.
const MAX_EXPIRY_PERCENT: usize = 30;
/// After this long a mass expiry is accepted, if at least as many other instances keep renewing.
const RETAIN_FOR: Duration = Duration::from_secs(3 * LEASE_TTL.as_secs());
/// A longer gap between checks means that the process stalled, so no renewals could be received.
const STALL_THRESHOLD: Duration = Duration::from_secs(4);

/// Identifies a lease: an instance name and its process generation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct LeaseKey {
    pub(super) name: Name,
    pub(super) generation: u64,
}

/// The result of an expiry check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ExpiredLeases {
    /// The leases whose instances should be removed.
    pub(super) expired: Vec<LeaseKey>,
    /// The number of expired leases retained by the mass-expiry guard.
    pub(super) retained: usize,
}

/// The leases of all self-registered instances. An instance gets a full lease when first seen. A
/// new leader starts with an empty table, so an election never causes an expiry.
#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    expires_at: HashMap<LeaseKey, Instant>,
    /// When each recent expiry was last reported. The instance may remain if its removal failed.
    recently_expired: HashMap<LeaseKey, Instant>,
    /// When the mass-expiry guard started to retain leases.
    retained_since: Option<Instant>,
    last_check: Option<Instant>,
    /// Whether the next check gives every instance a full lease.
    is_extension_due: bool,
}

impl LeaseTable {
    /// Renews a lease, even an unknown one. The mesh decides whether the instance exists.
    pub(super) fn renew(&mut self, lease: LeaseKey, now: Instant) {
        self.expires_at.insert(lease, now + LEASE_TTL);
    }

    pub(super) fn contains(&self, lease: &LeaseKey) -> bool {
        self.expires_at.contains_key(lease)
    }

    /// Makes the next check give every instance a full lease.
    pub(super) fn extend_all(&mut self) {
        self.is_extension_due = true;
    }

    /// Resets the table after a leadership change.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Syncs the table with the mesh and returns the leases that have expired at `now`.
    pub(super) fn expire(&mut self, mesh: &Mesh, now: Instant) -> ExpiredLeases {
        let gap = self.last_check.map(|last| now.duration_since(last));
        let has_stalled = gap.is_some_and(|gap| gap > STALL_THRESHOLD);
        if std::mem::take(&mut self.is_extension_due) || has_stalled {
            for deadline in self.expires_at.values_mut() {
                *deadline = now + LEASE_TTL;
            }
        }
        self.last_check = Some(now);
        let mut current = HashMap::with_capacity(self.expires_at.len());
        let mut expired = Vec::new();
        let instances = mesh.instances().iter();
        // Pods have no leases, because Kubernetes reports their deletion.
        for (name, entry) in instances.filter(|(_, entry)| entry.instance.source.is_none()) {
            let lease = LeaseKey {
                name: name.clone(),
                generation: entry.instance.generation,
            };
            let known = self.expires_at.get(&lease).copied();
            let deadline = known.unwrap_or(now + LEASE_TTL);
            if deadline <= now {
                expired.push(lease.clone());
            }
            current.insert(lease, deadline);
        }
        self.expires_at = current;
        self.limit_mass_expiry(expired, now)
    }

    /// The mass-expiry guard. It counts over a full lease period, because renewals are spread out
    /// and an outage's leases expire gradually.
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
