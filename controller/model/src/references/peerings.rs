//! Validation of a Peering against the mesh and its other Peerings.

use super::ReferenceChecker;
use crate::ObjectKey;

/// Every proxy holds the roots of all peered meshes, and the leader has two streams for each.
const MAX_PEERINGS: usize = 64;

impl ReferenceChecker<'_> {
    pub(super) fn check_peering(&mut self, key: &ObjectKey) {
        let peerings = self.mesh.peerings();
        let Some(entry) = peerings.get(&key.name) else {
            return;
        };
        let domain = &entry.object.spec.trust_domain;
        let mut others = peerings.iter().filter(|(name, _)| **name != key.name);
        let duplicate = others.find(|(_, other)| other.object.spec.trust_domain == *domain);
        let message = if domain == self.mesh.trust_domain() {
            format!(
                "both meshes have the trust domain `{domain}`, so their identities could not be told apart; give each its own with `maille ca change-trust-domain`"
            )
        } else if self.mesh.is_local_domain(domain) {
            format!(
                "`{domain}` is another name of this mesh's trust domain, and its policies may still use it; change the other mesh's trust domain too, with `maille ca change-trust-domain`"
            )
        } else if let Some((other, _)) = duplicate {
            format!(
                "the Peering `{}` already has the trust domain `{domain}`; remove it first, with `maille peering remove`",
                other.name
            )
        } else if peerings.len() > MAX_PEERINGS {
            format!("a mesh can have at most {MAX_PEERINGS} Peerings; remove one")
        } else {
            return;
        };
        self.add(key, "spec.trustDomain", message);
    }
}
