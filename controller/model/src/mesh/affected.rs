//! What a change affects. Reviews, handovers, invalidation and statuses examine only that.

use std::collections::BTreeSet;

use crate::kinds::{Object, WorkloadSelection, WorkloadSpec};
use crate::peering::import_name;
use crate::policies::egress::service_name;
use crate::policies::server_policy::ServerPolicy;
use crate::{Instance, Kind, Mesh, MeshChange, Name, ObjectKey};

/// The parts of a mesh in which policies may apply differently after a change.
#[derive(Debug, Default)]
pub struct Affected {
    /// The differences between the two meshes.
    pub changes: Vec<MeshChange>,
    /// The objects that differ.
    pub objects: BTreeSet<ObjectKey>,
    /// The instances and `Workload`s that differ in their labels, addresses, ports or identity.
    pub workloads: BTreeSet<Name>,
    /// The server policies that differ, or whose route or Services do.
    pub policies: BTreeSet<ObjectKey>,
    /// The Services whose selector, ports or export differ, and those that one of `policies`
    /// applies to.
    pub services: BTreeSet<Name>,
    /// The workloads whose policies may differ.
    pub servers: BTreeSet<Name>,
}

impl Affected {
    /// Follows the indexes from the differences of two meshes. The cost depends on the size of the
    /// result, not of the meshes. Mesh-wide settings are only listed as changes.
    pub fn between(before: &Mesh, after: &Mesh) -> Self {
        let meshes = [before, after];
        let mut affected = Self::default();
        for change in before.diff(after) {
            affected.add_change(meshes, &change);
            affected.changes.push(change);
        }

        let mut nearby = affected.nearby_policies(before);
        nearby.append(&mut affected.nearby_policies(after));
        let changed_services = affected.services.clone();
        let mut selectors = BTreeSet::new();
        for key in nearby {
            let [old, new] = meshes.map(|mesh| {
                let policy = mesh.server_policy(&key);
                policy
                    .map(|policy| mesh.services_under(&policy))
                    .unwrap_or_default()
            });
            let is_edited = affected.objects.contains(&key);
            let has_edited_route = after.target_of(&key).is_some_and(|target| {
                target.kind().is_route() && affected.objects.contains(&target)
            });
            let has_moved =
                old != new || old.iter().any(|(name, _)| changed_services.contains(name));
            if !is_edited && !has_edited_route && !has_moved {
                continue;
            }
            affected
                .services
                .extend(old.into_iter().chain(new).map(|(name, _)| name));
            for mesh in meshes {
                affected.servers.extend(mesh.assigned_workloads(&key));
                let edited = mesh.server_policy(&key).filter(|_| is_edited);
                if let Some(selection) = edited.as_ref().and_then(ServerPolicy::selection) {
                    selectors.insert((key.name.namespace.clone(), selection.selector));
                }
            }
            affected.policies.insert(key);
        }

        // A workload whose labels differ is listed already, so one mesh suffices.
        for (namespace, selector) in selectors {
            let selection = WorkloadSelection {
                selector,
                ports: &[],
            };
            affected
                .servers
                .extend(after.matching_workloads(&namespace, selection));
        }
        for mesh in meshes {
            for service in &affected.services {
                affected.servers.extend(mesh.workloads_of(service));
            }
            for workload in &affected.workloads {
                affected.servers.insert(workload.clone());
                affected
                    .servers
                    .insert(mesh.endpoint_workload(workload).clone());
            }
        }
        affected
    }

    fn add_change(&mut self, meshes: [&Mesh; 2], change: &MeshChange) {
        match change {
            MeshChange::Instance(name) => {
                let [old, new] = meshes.map(|mesh| mesh.instance(name));
                if !old
                    .zip(new)
                    .is_some_and(|(old, new)| is_same_server(old, new))
                {
                    self.workloads.insert(name.clone());
                }
            }
            MeshChange::Import(name) => self.services.extend([import_name(name)]),
            MeshChange::Object(key) => {
                let name = &key.name;
                match key.kind() {
                    Kind::Workload => {
                        let [old, new] = meshes.map(|mesh| mesh.workloads().get(name));
                        if !old
                            .zip(new)
                            .is_some_and(|(old, new)| is_same_host(&old.object, &new.object))
                        {
                            self.workloads.insert(name.clone());
                        }
                    }
                    Kind::Service if has_same_servers(meshes, name) => {}
                    Kind::Service | Kind::ServiceExport => {
                        self.services.extend([name.clone(), import_name(name)]);
                    }
                    Kind::ExternalService => self.services.extend([service_name(name)]),
                    _ => {}
                }
                self.objects.insert(key.clone());
            }
            MeshChange::Handover(name) => {
                for mesh in meshes {
                    let handover = mesh.handovers().get(name);
                    for assignment in handover.iter().flat_map(|it| &it.assignments) {
                        self.servers.extend(assignment.workloads(mesh));
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the server policies of one mesh whose Services the changed objects may decide.
    fn nearby_policies(&self, mesh: &Mesh) -> BTreeSet<ObjectKey> {
        let mut routes = BTreeSet::new();
        for key in &self.objects {
            if key.kind().is_route() {
                routes.insert(key);
            } else if key.kind() == Kind::ListenerSet {
                routes.extend(mesh.routes_of_parent(key));
            }
        }
        routes.extend(
            self.services
                .iter()
                .flat_map(|service| mesh.routes_to(service)),
        );

        let mut policies = BTreeSet::from_iter(&self.objects);
        let mut services = self.services.clone();
        for route in routes {
            policies.extend(mesh.policies_targeting(route));
            if mesh.has_extensible_policies(&route.name.namespace) {
                for hop in mesh.route_hops(route) {
                    services.extend(hop.services().cloned());
                }
            }
        }
        policies.extend(
            services
                .iter()
                .flat_map(|service| mesh.specific_policies_guarding(service)),
        );
        policies.retain(|key| mesh.server_policy(key).is_some());
        policies.into_iter().cloned().collect()
    }
}

fn has_same_servers(meshes: [&Mesh; 2], service: &Name) -> bool {
    let [old, new] = meshes.map(|mesh| {
        let spec = mesh.service(service)?;
        Some((
            &spec.selector,
            &spec.ports,
            mesh.exported_spec(service).is_some(),
        ))
    });
    old == new
}

/// Returns whether two versions of a `Workload` have the same Services and policies.
fn is_same_host(old: &Object<WorkloadSpec>, new: &Object<WorkloadSpec>) -> bool {
    let WorkloadSpec {
        addresses,
        ports,
        service_account,
        group,
        locality: _,
        upstreams: _,
        access_log: _,
        scope: _,
    } = &old.spec;
    old.metadata.labels == new.metadata.labels
        && *addresses == new.spec.addresses
        && *ports == new.spec.ports
        && *service_account == new.spec.service_account
        && *group == new.spec.group
}

/// Returns whether two versions of an instance have the same Services and policies.
fn is_same_server(old: &Instance, new: &Instance) -> bool {
    let [old_ports, new_ports] = [old, new].map(|instance| {
        instance
            .ports
            .iter()
            .map(|it| (&it.name, it.port, it.protocol))
    });
    old.labels == new.labels
        && old.mesh == new.mesh
        && old.addresses == new.addresses
        && old.identity == new.identity
        && old_ports.eq(new_ports)
}
