//! The difference between two meshes.

use imbl::{OrdMap, ordmap::DiffItem};

use super::{Mesh, ObjectTable};
use crate::model::{Kind, Name, ObjectKey, kinds::Spec};

/// One difference between two meshes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MeshChange {
    /// An object was added, removed or changed, has expired, or has new fetched keys.
    Object(ObjectKey),
    /// An instance was added, removed or changed.
    Instance(Name),
    /// A Service's virtual IPs were assigned, released or changed.
    Vip(Name),
    /// The trust roots or the trust domain changed.
    Roots,
    /// A revocation was added or removed, or has expired.
    Revocations,
    /// The feature level changed, which may affect the translation of everything.
    Level,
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
        diff_table(&self.fault_policies, &newer.fault_policies, &mut changes);
        diff_expired_faults(self, newer, &mut changes);
        diff_table(
            &self.rate_limit_policies,
            &newer.rate_limit_policies,
            &mut changes,
        );
        diff_table(&self.workloads, &newer.workloads, &mut changes);
        diff_table(&self.jwt_policies, &newer.jwt_policies, &mut changes);
        for name in self.policies_with_changed_keys(newer) {
            changes.push(MeshChange::Object(ObjectKey::new(Kind::JwtPolicy, name)));
        }
        diff_table(
            &self.external_services,
            &newer.external_services,
            &mut changes,
        );
        diff_table(
            &self.backend_tls_policies,
            &newer.backend_tls_policies,
            &mut changes,
        );
        diff_gateway_kinds(self, newer, &mut changes);
        changes.extend(changed_names(&self.vips, &newer.vips).map(MeshChange::Vip));
        changes.extend(changed_names(&self.instances, &newer.instances).map(MeshChange::Instance));
        changes
    }
}

fn diff_gateway_kinds(older: &Mesh, newer: &Mesh, changes: &mut Vec<MeshChange>) {
    diff_table(&older.gateways, &newer.gateways, changes);
    diff_table(&older.listener_sets, &newer.listener_sets, changes);
    diff_table(&older.gateway_classes, &newer.gateway_classes, changes);
    diff_table(
        &older.gateway_parameters,
        &newer.gateway_parameters,
        changes,
    );
    diff_table(&older.reference_grants, &newer.reference_grants, changes);
    diff_table(&older.secrets, &newer.secrets, changes);
    diff_table(&older.config_maps, &newer.config_maps, changes);
    diff_table(&older.namespaces, &newer.namespaces, changes);
}

/// Adds the fault policies that are unchanged, but have expired in only one of the meshes.
fn diff_expired_faults(older: &Mesh, newer: &Mesh, changes: &mut Vec<MeshChange>) {
    if older.faults_expired_until == newer.faults_expired_until {
        return;
    }
    for (name, entry) in &newer.fault_policies {
        let spec = &entry.object.spec;
        if older.fault_policies.get(name) == Some(entry)
            && older.is_fault_expired(spec) != newer.is_fault_expired(spec)
        {
            let key = ObjectKey::new(Kind::FaultPolicy, name.clone());
            changes.push(MeshChange::Object(key));
        }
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
