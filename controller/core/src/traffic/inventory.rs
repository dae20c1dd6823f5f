//! Lists the workloads and Services that traffic statistics refer to, including idle ones.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1::{Party, TrafficSelector, WorkloadSummary, WorkloadsResponse};

use super::resolve::workload_party;
use super::view::{ADDRESS, SERVICE, SERVICE_ACCOUNT, Visibility, matches_party};
use controller_model::{Mesh, Name, in_namespace};

/// Lists the selected workloads, and the Services with the selector's namespace and name.
pub fn inventory(
    mesh: &Mesh,
    selector: &TrafficSelector,
    visibility: &Visibility,
) -> WorkloadsResponse {
    let mut response = WorkloadsResponse {
        workloads: summaries(mesh, selected_workloads(mesh, selector), visibility),
        services: Vec::new(),
    };
    for name in selected_services(mesh, selector) {
        if visibility.includes(&name.namespace) {
            response.services.push(name.to_string());
        }
    }
    response
}

/// Lists the workloads of a namespace that have some labels.
pub fn labelled_workloads(
    mesh: &Mesh,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    visibility: &Visibility,
) -> WorkloadsResponse {
    WorkloadsResponse {
        workloads: summaries(mesh, mesh.select(namespace, labels), visibility),
        services: Vec::new(),
    }
}

fn summaries(
    mesh: &Mesh,
    names: impl IntoIterator<Item = Name>,
    visibility: &Visibility,
) -> Vec<WorkloadSummary> {
    let mut found = Vec::new();
    for name in names {
        if visibility.includes(&name.namespace) {
            found.extend(summary(mesh, &name, workload_party(mesh, &name)));
        }
    }
    found
}

/// Returns the pods and the hosts' workloads that a selector matches.
pub fn selected_workloads(mesh: &Mesh, selector: &TrafficSelector) -> BTreeSet<Name> {
    let namespace = &selector.namespace;
    let named = Name::new(namespace.as_str(), selector.name.as_str());
    let mut candidates = BTreeSet::new();
    let has_other_names = [ADDRESS, SERVICE_ACCOUNT].contains(&selector.kind.as_str());
    let is_any_name = selector.name.is_empty() || has_other_names;
    if namespace.is_empty() {
        let is_candidate =
            |name: &str| is_any_name || selector.kind == SERVICE || name == selector.name;
        for (name, entry) in mesh.instances() {
            let owner = entry.instance.owner.as_ref();
            if is_candidate(&name.name) || owner.is_some_and(|owner| is_candidate(&owner.name)) {
                candidates.insert(name.clone());
            }
        }
        let hosts = mesh.workloads().keys();
        candidates.extend(hosts.filter(|name| is_candidate(&name.name)).cloned());
    } else if is_any_name {
        candidates.extend(in_namespace(mesh.instances(), namespace).map(|it| it.0.clone()));
        candidates.extend(in_namespace(mesh.workloads(), namespace).map(|it| it.0.clone()));
    } else if selector.kind == SERVICE {
        if let Some(service) = mesh.service(&named) {
            candidates.extend(mesh.select(namespace, &service.selector));
        }
    } else {
        // An index of owners would cost memory for every pod, and this loop allocates nothing.
        for (name, entry) in in_namespace(mesh.instances(), namespace) {
            let owner = entry.instance.owner.as_ref();
            if owner.is_some_and(|owner| owner.name == selector.name) {
                candidates.insert(name.clone());
            }
        }
        if mesh.instance(&named).is_some() || mesh.workload(&named).is_some() {
            candidates.insert(named);
        }
    }
    candidates.retain(|name| matches_party(mesh, selector, &workload_party(mesh, name)));
    candidates
}

fn selected_services<'a>(mesh: &'a Mesh, selector: &TrafficSelector) -> Vec<&'a Name> {
    let services = mesh.services();
    match (selector.namespace.as_str(), selector.name.as_str()) {
        ("", "") => services.keys().collect(),
        ("", name) => services.keys().filter(|it| it.name == name).collect(),
        (namespace, "") => in_namespace(services, namespace).map(|it| it.0).collect(),
        (namespace, name) => {
            let found = services.get_key_value(&Name::new(namespace, name));
            found.into_iter().map(|it| it.0).collect()
        }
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
    let labels = mesh.merged_labels(name);
    let services = mesh.services_selecting(&name.namespace, &labels);
    Some(WorkloadSummary {
        party: Some(party),
        addresses,
        healthy,
        maintenance: mesh.maintenance().get(name).map(|it| it.reason.clone()),
        is_silent: mesh.instance(name).is_some_and(|it| it.silence.is_some()),
        services: services.into_iter().map(|it| it.name.clone()).collect(),
        labels,
    })
}
