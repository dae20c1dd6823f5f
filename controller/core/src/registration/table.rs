//! The lease table: tracks renewals and finds expired leases. Pure: time is an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::LEASE_TTL;
use controller_model::{Instance, Mesh, Name};

/// A host renews after a third of its lease. A longer gap than this is an interruption.
const MAX_RENEWAL_GAP: Duration = Duration::from_secs(LEASE_TTL.as_secs() / 2);
/// A longer gap between checks means that the process stalled, so no renewals could be received.
const STALL_THRESHOLD: Duration = Duration::from_secs(4);

/// Identifies a lease: an instance name and its process generation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct LeaseKey {
    pub(super) name: Name,
    pub(super) generation: u64,
}

impl LeaseKey {
    pub(super) fn of(instance: &Instance) -> Self {
        Self {
            name: instance.name.clone(),
            generation: instance.generation,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Lease {
    expires_at: Instant,
    /// `None` until this leader has received a renewal.
    renewed_at: Option<Instant>,
    /// The first renewal after the last interruption.
    resumed_at: Option<Instant>,
}

impl Lease {
    fn granted(now: Instant) -> Self {
        Self {
            expires_at: now + LEASE_TTL,
            renewed_at: None,
            resumed_at: None,
        }
    }

    fn is_interrupted(&self, now: Instant) -> bool {
        match self.renewed_at {
            Some(renewed_at) => now - renewed_at > MAX_RENEWAL_GAP,
            None => now + LEASE_TTL - self.expires_at > MAX_RENEWAL_GAP,
        }
    }

    /// After a partition, the first host that returns must not replace those that follow it.
    fn is_steady(&self, now: Instant) -> bool {
        let is_settled = self.resumed_at.is_none_or(|at| now - at >= LEASE_TTL);
        self.renewed_at.is_some() && !self.is_interrupted(now) && is_settled
    }
}

/// The leases of all self-registered instances. An instance gets a full lease when first seen. A
/// new leader starts with an empty table, so an election never causes an expiry.
#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    leases: HashMap<LeaseKey, Lease>,
    last_check: Option<Instant>,
    /// Whether the next check gives every instance a full lease.
    is_extension_due: bool,
}

impl LeaseTable {
    /// Renews a lease, even an unknown one. The mesh decides whether the instance exists.
    pub(super) fn renew(&mut self, key: LeaseKey, now: Instant) {
        let lease = self.leases.entry(key).or_insert(Lease::granted(now));
        if lease.is_interrupted(now) {
            lease.resumed_at = Some(now);
        }
        lease.renewed_at = Some(now);
        lease.expires_at = now + LEASE_TTL;
    }

    pub(super) fn contains(&self, key: &LeaseKey) -> bool {
        self.leases.contains_key(key)
    }

    /// Returns whether a host keeps renewing its lease, which shows that hosts can reach the
    /// leader.
    pub(super) fn is_steady(&self, key: &LeaseKey, now: Instant) -> bool {
        self.leases.get(key).is_some_and(|it| it.is_steady(now))
    }

    /// Returns whether any host keeps renewing its lease.
    pub(super) fn is_any_steady(&self, now: Instant) -> bool {
        self.leases.values().any(|lease| lease.is_steady(now))
    }

    /// Makes the next check give every instance a full lease.
    pub(super) fn extend_all(&mut self) {
        self.is_extension_due = true;
    }

    /// Resets the table after a leadership change.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Syncs the table with the mesh, and returns the hosts whose lease has expired at `now`.
    pub(super) fn expired<'a>(&mut self, mesh: &'a Mesh, now: Instant) -> Vec<&'a Instance> {
        let gap = self.last_check.map(|last| now.duration_since(last));
        let has_stalled = gap.is_some_and(|gap| gap > STALL_THRESHOLD);
        if std::mem::take(&mut self.is_extension_due) || has_stalled {
            for lease in self.leases.values_mut() {
                lease.expires_at = now + LEASE_TTL;
            }
        }
        self.last_check = Some(now);

        let mut current = HashMap::with_capacity(self.leases.len());
        let mut expired = Vec::new();
        let instances = mesh.instances().values().map(|entry| &entry.instance);
        // Pods have no leases, because Kubernetes reports their deletion.
        for instance in instances.filter(|instance| instance.source.is_none()) {
            let key = LeaseKey::of(instance);
            let lease = self.leases.get(&key).copied();
            let lease = lease.unwrap_or(Lease::granted(now));
            if lease.expires_at <= now {
                expired.push(instance);
            }
            current.insert(key, lease);
        }
        self.leases = current;
        expired
    }
}
