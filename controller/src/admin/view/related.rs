//! Finds the routes and policies that may apply to one Service or workload, through indexes.

use std::collections::BTreeSet;

use xds_api::maille::v1::TrafficSelector;

use controller_core::traffic::selected_workloads;
use controller_model::peering::import_name;
use controller_model::policies::egress::service_name;
use controller_model::{Kind, Mesh, Name, ObjectKey};
use controller_xds::served_gateway;

/// Returns whether [`objects`] finds the objects of a kind.
pub(super) fn covers(kind: Kind) -> bool {
    kind.is_route()
        || kind.is_attached_policy()
        || matches!(kind, Kind::AuthorizationPolicy | Kind::TrafficPolicy)
}

/// Returns at least the objects of `namespace` that apply to a resource or to its workloads.
pub(super) fn objects(
    mesh: &Mesh,
    namespace: &str,
    resource: &TrafficSelector,
) -> BTreeSet<ObjectKey> {
    let mut found = BTreeSet::new();
    let mut parents = BTreeSet::new();
    let service_key = |name: Name| ObjectKey::new(Kind::Service, name);
    if resource.kind == Kind::Service.name() {
        let name = Name::new(resource.namespace.as_str(), resource.name.as_str());
        found.extend(mesh.specific_policies_guarding(&name));
        // Users also call an ExternalService and a ServiceImport by this name.
        parents.extend([service_name(&name), import_name(&name), name].map(service_key));
    }
    // The caller may not be allowed to learn about the workloads of another namespace.
    if resource.namespace == namespace {
        for workload in selected_workloads(mesh, resource) {
            found.extend(mesh.specific_policies_selecting(&workload));
            parents.extend(mesh.services_of(&workload).into_iter().map(service_key));
            if let Some(instance) = mesh.instance(&workload)
                && let Some(gateway) = served_gateway(mesh, namespace, &instance.identity)
            {
                parents.insert(ObjectKey::new(Kind::Gateway, gateway.clone()));
            }
        }
    }
    for parent in parents {
        let routes = match parent.kind() {
            Kind::Gateway => mesh.routes_of_parent(&parent),
            _ => mesh.attached_routes(&parent.name).collect(),
        };
        found.extend(mesh.policies_targeting(&parent));
        for route in routes {
            found.extend(mesh.policies_targeting(route));
            found.insert(route);
        }
    }
    let blanket = mesh.blanket_policies(namespace).map(|policy| policy.key());
    found.into_iter().cloned().chain(blanket).collect()
}
