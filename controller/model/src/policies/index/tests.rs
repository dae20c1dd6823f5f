//! Compares the indexes with scans of whole namespaces.

use super::*;
use crate::kinds::fields::metadata::selects;
use crate::policies::hops::{Hop, ServicePortName};
use crate::testing::random::for_random_changes;
use crate::{Affected, in_namespace};

const PORTS: [u16; 2] = [8080, 9090];

fn scan_extended_services(mesh: &Mesh, policy: &ServerPolicy<'_>) -> BTreeSet<ServicePortName> {
    let exports = mesh
        .service_exports()
        .keys()
        .map(|name| ObjectKey::new(Kind::ServiceExport, name.clone()));
    let objects = mesh.routes().chain(exports);
    let hops = objects.flat_map(|via| mesh.hops_of(&via));
    hops.filter(|hop| mesh.is_extended(policy) && mesh.can_extend(policy, hop))
        .map(|hop: Hop| hop.backend)
        .collect()
}

fn scan_covering(mesh: &Mesh, workload: &Name, port: u16) -> Vec<ObjectKey> {
    let all = mesh.server_policies(&workload.namespace);
    let own = Vec::from_iter(
        all.iter()
            .filter(|policy| mesh.selects_port(policy, workload, port)),
    );
    let covering = all.iter().filter(|policy| {
        let is_extended = mesh
            .ports_behind(workload, scan_extended_services(mesh, policy))
            .contains(&port);
        own.iter().any(|own| own.is(policy))
            || (is_extended && !own.iter().any(|own| own.blocks_extension(policy)))
    });
    covering.map(ServerPolicy::key).collect()
}

fn covering(mesh: &Mesh, workload: &Name, port: u16) -> Vec<ObjectKey> {
    mesh.policies_of(workload)
        .covering(port)
        .iter()
        .map(ServerPolicy::key)
        .collect()
}

fn workloads(mesh: &Mesh) -> BTreeSet<&Name> {
    let pods = mesh
        .instances()
        .keys()
        .filter(|name| mesh.slice_instance(name).is_none());
    pods.chain(mesh.workloads().keys()).collect()
}

#[test]
fn lookups_equal_scans() {
    let mut extensions = 0;
    for_random_changes(|_, mesh| {
        for policy in mesh.server_policies("shop") {
            let expected = scan_extended_services(mesh, &policy);
            assert_eq!(
                mesh.extended_services(&policy),
                expected,
                "{}",
                policy.key()
            );
            extensions += expected.len();
        }
        for workload in workloads(mesh) {
            let labels = mesh.merged_labels(workload);
            let services = in_namespace(mesh.services(), &workload.namespace)
                .filter(|(_, it)| selects(&it.object.spec.selector, &labels));
            assert_eq!(
                mesh.services_selecting(&workload.namespace, &labels),
                Vec::from_iter(services.map(|(name, _)| name))
            );
            for port in PORTS {
                assert_eq!(
                    covering(mesh, workload, port),
                    scan_covering(mesh, workload, port),
                    "{workload}:{port}"
                );
            }
        }
    });
    assert!(extensions > 20, "{extensions}");
}

#[test]
fn a_workload_that_is_not_affected_keeps_its_policies() {
    for_random_changes(|before, after| {
        let affected = Affected::between(before, after);
        for workload in workloads(after)
            .into_iter()
            .filter(|it| !affected.servers.contains(it))
        {
            for port in PORTS {
                let policies = covering(after, workload, port);
                assert_eq!(
                    policies,
                    covering(before, workload, port),
                    "{workload}:{port}"
                );
                assert!(
                    !policies.iter().any(|it| affected.objects.contains(it)),
                    "{workload}:{port}"
                );
            }
        }
    });
}

#[test]
fn removing_all_objects_empties_the_indexes() {
    for_random_changes(|_, full| {
        let mut mesh = full.clone();
        for kind in Kind::ALL {
            for (name, _) in full.list_stored(kind) {
                mesh.remove(&ObjectKey::new(kind, name.clone()));
            }
        }
        full.instances()
            .keys()
            .for_each(|name| mesh.remove_instance(name));
        let indexes = (
            mesh.policy_index,
            mesh.gateway_index,
            mesh.selectors,
            mesh.selector_labels,
            mesh.modes,
        );
        assert_eq!(indexes, Default::default());
    });
}

#[test]
fn a_service_is_guarded_by_the_policies_of_its_supersets() {
    let mut shared = 0;
    for_random_changes(|_, mesh| {
        for (name, entry) in mesh.services() {
            let guarding = mesh.specific_policies_guarding(name);
            for policy in mesh.server_policies(&name.namespace) {
                let Some(target) = policy.service_target() else {
                    continue;
                };
                let target = target_key(policy.name, target).name;
                let is_superset = mesh
                    .service(&target)
                    .is_some_and(|spec| selects(&spec.selector, &entry.object.spec.selector));
                assert_eq!(
                    guarding.contains(&policy.key()),
                    is_superset || target == *name,
                    "{name}, {}",
                    policy.key()
                );
                shared += usize::from(is_superset && target != *name);
            }
        }
    });
    assert!(shared > 0);
}
