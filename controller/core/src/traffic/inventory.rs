//! Lists the workloads and Services that traffic statistics refer to, including idle ones.

use std::collections::{BTreeSet, HashMap};

use xds_api::maille::v1::{Party, TrafficSelector, WorkloadSummary, WorkloadsResponse};

use super::resolve::workload_party;
use super::view::{Visibility, matches_party};
use controller_model::{Mesh, Name};

/// Lists the selected workloads, and the Services of the selector's namespace.
pub fn inventory(
    mesh: &Mesh,
    selector: &TrafficSelector,
    visibility: &Visibility,
) -> WorkloadsResponse {
    let is_in_scope = |name: &&Name| {
        (selector.namespace.is_empty() || selector.namespace == name.namespace)
            && visibility.includes(&name.namespace)
    };
    let services = || mesh.services().iter().filter(|(name, _)| is_in_scope(name));
    let mut selected_by: HashMap<Name, Vec<String>> = HashMap::new();
    for (service, entry) in services() {
        for name in mesh.select(&service.namespace, &entry.object.spec.selector) {
            selected_by
                .entry(name)
                .or_default()
                .push(service.name.clone());
        }
    }
    let names = mesh.instances().keys().chain(mesh.workloads().keys());
    let names: BTreeSet<&Name> = names.filter(is_in_scope).collect();
    let summaries = names.into_iter().filter_map(|name| {
        let party =
            Some(workload_party(mesh, name)).filter(|it| matches_party(mesh, selector, it))?;
        Some(WorkloadSummary {
            services: selected_by.remove(name).unwrap_or_default(),
            ..summary(mesh, name, party)?
        })
    });
    WorkloadsResponse {
        workloads: summaries.collect(),
        services: services().map(|(name, _)| name.to_string()).collect(),
    }
}

/// Returns `None` for an endpoint of an EndpointSlice, which is only an address.
fn summary(mesh: &Mesh, name: &Name, mut party: Party) -> Option<WorkloadSummary> {
    let (addresses, healthy) = match mesh.instance(name) {
        Some(instance) if instance.slice_service().is_some() => return None,
        Some(instance) => {
            party.identity = mesh.current_identity(&instance.identity).into_owned();
            (instance.addresses.clone(), instance.is_healthy())
        }
        None => {
            let addresses = &mesh.workload(name)?.addresses;
            (
                addresses.iter().map(ToString::to_string).collect(),
                !addresses.is_empty(),
            )
        }
    };
    Some(WorkloadSummary {
        party: Some(party),
        addresses,
        healthy,
        labels: mesh.merged_labels(name),
        services: Vec::new(),
    })
}
