//! Carries the trust that a link has received over the removal, renaming or editing of its Peering.
//!
//! After a rotation, the manifest has only a retired root. It no longer verifies the other mesh,
//! and must not be trusted again, because its key may have leaked.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::PeeredMesh;
use super::link::PeeringLink;
use crate::Mesh;
use crate::apply::replay::OldRule;
use crate::kinds::PeeringSpec;

/// As many as a mesh can have Peerings. Beyond that, the oldest is evicted.
const MAX_REMOVED: usize = 64;

/// The remains of a removed or replaced Peering, until its successor connects.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RemovedPeering {
    #[prost(string, tag = "1")]
    pub trust_domain: String,
    /// The text of the Peering's `roots`.
    #[prost(string, tag = "2")]
    declared_roots: String,
    #[prost(message, required, tag = "3")]
    link: PeeringLink,
    /// The mesh index before the removal.
    #[prost(uint64, tag = "4")]
    removed_at: u64,
}

impl Mesh {
    /// Hands over the trust of each domain whose Peering in effect differs from that in `before`.
    /// The revocations always remain, and the received roots unless others are declared.
    pub(crate) fn carry_trust(&mut self, before: &Self) {
        if self.follows(OldRule::PeerTrustIsNotCarried) {
            return;
        }
        let after = self.clone();
        let is_replaced = |peered: &PeeredMesh<'_>| {
            let [old, new] = [before, &after].map(|it| it.peered_domain(&peered.spec.trust_domain));
            old.zip(new).is_none_or(|(old, new)| {
                old.name != new.name || !keeps_roots(&old.spec.roots, new.spec)
            })
        };
        for old in before.peered_meshes().into_iter().filter(is_replaced) {
            self.links.remove(old.name);
            self.retain_trust(old);
        }
        for new in after.peered_meshes().into_iter().filter(is_replaced) {
            let Some(removed) = self.removed_peerings.get(&new.spec.trust_domain) else {
                continue;
            };
            let roots = match &removed.link.trust {
                Some(it) if keeps_roots(&removed.declared_roots, new.spec) => it.roots.clone(),
                _ => new.spec.root_certificates(),
            };
            let mut link = removed.link.with_roots(roots, self.index() + 1);
            link.peering = new.name.to_owned();
            self.links.insert(link.peering.clone(), Arc::new(link));
        }
    }

    fn retain_trust(&mut self, peered: PeeredMesh<'_>) {
        let Some(link) = peered.link.filter(|link| link.trust.is_some()) else {
            return;
        };
        let removed = RemovedPeering {
            trust_domain: peered.spec.trust_domain.clone(),
            declared_roots: peered.spec.roots.clone(),
            link: link.clone(),
            removed_at: self.index(),
        };
        let table = &mut self.removed_peerings;
        // If there is a record, this Peering has never connected, and may have been a mistake.
        table
            .entry(removed.trust_domain.clone())
            .or_insert(Arc::new(removed));
        if table.len() > MAX_REMOVED
            && let Some(oldest) = table.values().min_by_key(|it| it.removed_at).cloned()
        {
            table.remove(&oldest.trust_domain);
        }
    }
}

/// Returns whether a Peering has the certificates of an earlier `roots`, and no new `# reset` line.
fn keeps_roots(earlier: &str, spec: &PeeringSpec) -> bool {
    fn resets(roots: &str) -> BTreeSet<&str> {
        let lines = roots.lines().map(str::trim);
        lines.filter(|line| line.starts_with("# reset")).collect()
    }
    let certificates = |roots: &str| {
        let spec = PeeringSpec {
            roots: roots.to_owned(),
            ..PeeringSpec::default()
        };
        BTreeSet::from_iter(spec.root_certificates())
    };
    earlier == spec.roots
        || (certificates(earlier) == certificates(&spec.roots)
            && resets(&spec.roots).is_subset(&resets(earlier)))
}
