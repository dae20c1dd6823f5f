//! The difference between two meshes.

use imbl::{OrdMap, ordmap::DiffItem, ordset};

use super::Mesh;
use crate::{Kind, Name, ObjectKey};

/// One difference between two meshes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MeshChange {
    /// An object was added, removed or changed, has expired, or has new fetched keys. An ACME
    /// record counts as a Secret.
    Object(ObjectKey),
    /// An instance was added, removed or changed, or the maintenance of its name was.
    Instance(Name),
    /// A Service's virtual IPs were assigned, released or changed.
    Vip(Name),
    /// A peered mesh's export of a Service was added, removed or changed.
    Import(Name),
    /// A policy handover began, advanced or ended.
    Handover(Name),
    /// The state of a link to a peered mesh changed.
    Links,
    /// The trust roots or the trust domain changed.
    Roots,
    /// A revocation was added or removed, or has expired.
    Revocations,
    /// The feature level changed, which may affect the translation of everything.
    Level,
    /// The names of the trust domain.
    TrustDomain,
    /// The history was restarted, which invalidates everything that clients have.
    Incarnation,
}

impl Mesh {
    /// Returns the changes from `self` to `newer`. If one mesh derives from the other, the cost
    /// depends on the size of the difference, not of the mesh.
    pub fn diff(&self, newer: &Self) -> Vec<MeshChange> {
        let mut changes = Vec::new();
        if self.incarnation != newer.incarnation {
            changes.push(MeshChange::Incarnation);
        }
        if self.level != newer.level {
            changes.push(MeshChange::Level);
        }
        if self.original_domain != newer.original_domain
            || self.added_domains != newer.added_domains
        {
            changes.push(MeshChange::TrustDomain);
        }
        if self.roots_changed_at != newer.roots_changed_at {
            changes.push(MeshChange::Roots);
        }
        if self.revocations != newer.revocations || self.revoked_at != newer.revoked_at {
            changes.push(MeshChange::Revocations);
        }
        let objects = self.tables.changed_keys(&newer.tables);
        changes.extend(objects.into_iter().map(MeshChange::Object));
        diff_expired_faults(self, newer, &mut changes);
        diff_stopped_hosts(self, newer, &mut changes);
        for name in self.policies_with_changed_keys(newer) {
            changes.push(MeshChange::Object(ObjectKey::new(Kind::JwtPolicy, name)));
        }
        for name in changed_names(&self.acme_records, &newer.acme_records) {
            changes.push(MeshChange::Object(ObjectKey::new(Kind::Secret, name)));
        }
        if self.links != newer.links {
            changes.push(MeshChange::Links);
        }
        changes.extend(changed_names(&self.imports, &newer.imports).map(MeshChange::Import));
        changes.extend(changed_names(&self.handovers, &newer.handovers).map(MeshChange::Handover));
        changes.extend(changed_names(&self.vips, &newer.vips).map(MeshChange::Vip));
        changes.extend(changed_names(&self.instances, &newer.instances).map(MeshChange::Instance));
        for name in changed_names(&self.maintenance, &newer.maintenance) {
            if self.instances.get(&name) == newer.instances.get(&name) {
                changes.push(MeshChange::Instance(name));
            }
        }
        changes
    }
}

/// Adds the fault policies that are unchanged, but have expired in only one of the meshes.
fn diff_expired_faults(older: &Mesh, newer: &Mesh, changes: &mut Vec<MeshChange>) {
    if older.faults_expired_until == newer.faults_expired_until {
        return;
    }
    for (name, entry) in newer.fault_policies() {
        let spec = &entry.object.spec;
        if older.fault_policies().get(name) == Some(entry)
            && older.is_fault_expired(spec) != newer.is_fault_expired(spec)
        {
            let key = ObjectKey::new(Kind::FaultPolicy, name.clone());
            changes.push(MeshChange::Object(key));
        }
    }
}

/// Adds the `Workload`s that are unchanged, but whose sidecar came and went between the meshes.
fn diff_stopped_hosts(older: &Mesh, newer: &Mesh, changes: &mut Vec<MeshChange>) {
    for item in older.stopped_hosts.diff(&newer.stopped_hosts) {
        if let ordset::DiffItem::Add(name) = item
            && older.instance(name).is_none()
            && older.workloads().get(name) == newer.workloads().get(name)
        {
            let key = ObjectKey::new(Kind::Workload, name.clone());
            changes.push(MeshChange::Object(key));
        }
    }
}

pub(super) fn changed_names<'a, V: PartialEq>(
    older: &'a OrdMap<Name, V>,
    newer: &'a OrdMap<Name, V>,
) -> impl Iterator<Item = Name> + 'a {
    older.diff(newer).map(|item| match item {
        DiffItem::Add(name, _)
        | DiffItem::Remove(name, _)
        | DiffItem::Update { new: (name, _), .. } => name.clone(),
    })
}
