//! What differs between two meshes.

use imbl::{OrdMap, ordmap::DiffItem};

use super::{Mesh, ObjectTable};
use crate::model::{Name, ObjectKey, kinds::Spec};

/// One difference.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MeshChange {
    /// An object came, went or changed.
    Object(ObjectKey),
    /// An instance came, went or changed.
    Instance(Name),
    /// A service got, lost or changed its virtual addresses.
    Vip(Name),
    /// The trust roots or the trust domain.
    Roots,
    /// Certificates or identities were revoked, taken back, or have ended.
    Revocations,
    /// The feature level: everything may be translated anew.
    Level,
    /// The log was begun afresh: everything a client knows is void.
    Incarnation,
}

impl Mesh {
    /// What differs in `newer`. Takes time by what differs, not by what there is, where one mesh was made from the other.
    pub fn diff(&self, newer: &Self) -> Vec<MeshChange> {
        let mut changes = Vec::new();
        if self.incarnation != newer.incarnation {
            changes.push(MeshChange::Incarnation);
        }
        if self.level != newer.level {
            changes.push(MeshChange::Level);
        }
        if self.roots_changed_at != newer.roots_changed_at
            || self.trust_domain != newer.trust_domain
        {
            changes.push(MeshChange::Roots);
        }
        if self.revocations != newer.revocations || self.revoked_at != newer.revoked_at {
            changes.push(MeshChange::Revocations);
        }
        diff_table(&self.settings, &newer.settings, &mut changes);
        diff_table(&self.services, &newer.services, &mut changes);
        diff_table(&self.http_routes, &newer.http_routes, &mut changes);
        diff_table(&self.grpc_routes, &newer.grpc_routes, &mut changes);
        diff_table(&self.tls_routes, &newer.tls_routes, &mut changes);
        diff_table(&self.tcp_routes, &newer.tcp_routes, &mut changes);
        diff_table(
            &self.traffic_policies,
            &newer.traffic_policies,
            &mut changes,
        );
        diff_table(
            &self.authorization_policies,
            &newer.authorization_policies,
            &mut changes,
        );
        diff_table(&self.workloads, &newer.workloads, &mut changes);
        changes.extend(changed_names(&self.vips, &newer.vips).map(MeshChange::Vip));
        changes.extend(changed_names(&self.instances, &newer.instances).map(MeshChange::Instance));
        changes
    }
}

fn diff_table<S: Spec>(
    older: &ObjectTable<S>,
    newer: &ObjectTable<S>,
    changes: &mut Vec<MeshChange>,
) {
    changes.extend(
        changed_names(older, newer).map(|name| MeshChange::Object(ObjectKey::new(S::KIND, name))),
    );
}

fn changed_names<'a, V: PartialEq>(
    older: &'a OrdMap<Name, V>,
    newer: &'a OrdMap<Name, V>,
) -> impl Iterator<Item = Name> + 'a {
    older.diff(newer).map(|item| match item {
        DiffItem::Add(name, _)
        | DiffItem::Remove(name, _)
        | DiffItem::Update { new: (name, _), .. } => name.clone(),
    })
}
