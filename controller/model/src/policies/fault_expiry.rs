//! The expiry of fault policies, by the replicated clock.
//!
//! Translation must not read a clock, because every replica serves the same bytes at the same mesh
//! index. The mesh therefore holds the latest `expiresAt` that the state's time has reached, and
//! the index advances when that value changes. The value is derived from the policies and the
//! state's time, so it is not stored.

use std::sync::Arc;

use crate::{
    Kind, Mesh, ObjectKey, Rollout, kinds::FaultPolicySpec, references::conditions::Condition,
};

impl Mesh {
    /// Returns whether a policy has expired.
    pub fn is_fault_expired(&self, spec: &FaultPolicySpec) -> bool {
        let expiry = spec.expiry();
        expiry.is_some() && expiry <= self.faults_expired_until
    }

    /// Returns whether advancing the state's time to `now`, in Unix seconds, would expire a policy.
    pub fn has_fault_to_expire(&self, now: i64) -> bool {
        self.latest_fault_expiry(now) > self.faults_expired_until
    }

    /// Returns the `Expired` condition if the object is a fault policy that has expired.
    pub fn expired_condition(&self, key: &ObjectKey) -> Option<Condition> {
        if key.kind() != Kind::FaultPolicy {
            return None;
        }
        let spec = &self.fault_policies().get(&key.name)?.object.spec;
        let time = spec.expires_at.as_deref()?;
        self.is_fault_expired(spec).then(|| Condition {
            message: format!(
                "the faults stopped at {time}; change `expiresAt` to resume them, or delete the policy"
            ),
            ..Condition::ok("Expired")
        })
    }

    /// Expires the policies that end at or before `now`. Returns whether the mesh changed.
    pub(crate) fn expire_faults(&mut self, now: i64) -> bool {
        let latest = self.latest_fault_expiry(now);
        if latest == self.faults_expired_until {
            return false;
        }
        self.faults_expired_until = latest;
        if let Some(rollout) = &mut self.rollout {
            Arc::make_mut(rollout).mesh.faults_expired_until = latest;
        }
        true
    }

    /// Returns the latest expiry up to `now`, including those of staged policies.
    fn latest_fault_expiry(&self, now: i64) -> Option<i64> {
        let meshes = std::iter::once(self).chain(self.rollout().map(Rollout::mesh));
        let entries = meshes.flat_map(|mesh| mesh.fault_policies().values());
        let expiries = entries.filter_map(|entry| entry.object.spec.expiry());
        expiries.filter(|expiry| *expiry <= now).max()
    }
}
