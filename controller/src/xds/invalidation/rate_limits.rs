//! Invalidation of the workloads whose rate limits a change affects.

use super::{InvalidationKey, Keys};
use crate::model::kinds::policy_target::TargetKind;
use crate::model::kinds::rate_limit_policy::RateLimitScope;
use crate::model::policy_attachment::target_key;
use crate::model::{Mesh, Name};

/// Adds the workloads of each policy that changed, whose route changed, or whose number of replicas
/// may have changed. `keys` must already contain the changed endpoints.
pub(super) fn add_workloads(meshes: &[&Mesh; 2], keys: &mut Keys) {
    let [older, newer] = *meshes;
    for mesh in meshes {
        for (name, entry) in mesh.rate_limit_policies() {
            let spec = &entry.object.spec;
            let target = target_key(name, &spec.target_ref).name;
            let is_route_changed = match spec.target_ref.kind {
                TargetKind::Service => false,
                TargetKind::HttpRoute => {
                    older.http_routes().get(&target) != newer.http_routes().get(&target)
                }
                TargetKind::GrpcRoute => {
                    older.grpc_routes().get(&target) != newer.grpc_routes().get(&target)
                }
            };
            let is_changed = is_route_changed
                || older.rate_limit_policies().get(name) != newer.rate_limit_policies().get(name);
            if !is_changed && spec.scope == RateLimitScope::Local {
                continue;
            }
            let services = mesh.rate_limited_services(name, spec);
            let has_new_endpoints = |(service, _): &(Name, u16)| {
                keys.contains(&InvalidationKey::Endpoints(service.clone()))
            };
            if is_changed || services.iter().any(has_new_endpoints) {
                for (service, _) in &services {
                    keys.extend(
                        backends(mesh, service)
                            .into_iter()
                            .map(InvalidationKey::Workload),
                    );
                }
            }
        }
    }
}

fn backends(mesh: &Mesh, service: &Name) -> Vec<Name> {
    let mut backends = mesh.pods_in_slices(service);
    if let Some(spec) = mesh.service(service) {
        backends.extend(mesh.select(&service.namespace, &spec.selector));
    }
    backends
}
