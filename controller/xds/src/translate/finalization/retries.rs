//! The objects whose retries stop repeating non-idempotent requests at the next feature level.

use std::collections::BTreeSet;

use crate::translate::upstream::protocol::{may_be_http, protocol};
use controller_model::kinds::fields::retry_methods::RetryMethods;
use controller_model::kinds::mesh_settings::SETTINGS_NAME;
use controller_model::kinds::traffic_policy::{Retries, TrafficPolicySpec};
use controller_model::mesh::cluster_name;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// Returns the objects that repeat a processed POST, and whose label does not say whether they may.
pub fn retry_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let repeats =
        |retries: Option<&Retries>| retries.is_some_and(Retries::cover_processed_requests);
    let mut found = BTreeSet::new();
    if let Some(entry) = mesh.settings()
        && RetryMethods::of(&entry.object.metadata).is_none()
        && repeats(entry.object.spec.defaults.retries.as_ref())
    {
        found.insert(ObjectKey::new(
            Kind::MeshSettings,
            cluster_name(SETTINGS_NAME),
        ));
    }
    for (name, entry) in mesh.traffic_policies().iter() {
        let policy = &entry.object;
        if RetryMethods::of(&policy.metadata).is_none()
            && repeats(policy.spec.retries.as_ref())
            && applies_to_requests(mesh, name, &policy.spec)
        {
            found.insert(ObjectKey::new(Kind::TrafficPolicy, name.clone()));
        }
    }
    for (name, entry) in mesh.http_routes().iter() {
        if RetryMethods::of(&entry.object.metadata).is_none() && mesh.retries_unnamed_methods(name)
        {
            found.insert(ObjectKey::new(Kind::HttpRoute, name.clone()));
        }
    }
    found.retain(|key| is_visible(&key.name.namespace));
    found
}

/// Returns whether a policy is in effect for a port that may carry HTTP. Gateways also send
/// requests to ports that are declared as opaque.
fn applies_to_requests(mesh: &Mesh, name: &Name, spec: &TrafficPolicySpec) -> bool {
    let target = &spec.target_ref;
    let service = target.kind.service(&name.namespace, &target.name);
    let has_gateway = mesh
        .gateway_routes_to(&service)
        .any(|route| !route.kind().routes_connections());
    let mut ports = mesh
        .service(&service)
        .into_iter()
        .flat_map(|spec| &spec.ports);
    ports.any(|port| {
        let effective = mesh.traffic_policy(&service, port.port);
        effective.is_some_and(|(effective, _)| effective == name)
            && (has_gateway || may_be_http(protocol(port.app_protocol)))
    })
}
