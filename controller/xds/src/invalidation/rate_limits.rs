//! Invalidation of the workloads that share a rate limit with a changed replica.

use std::collections::BTreeSet;

use super::{InvalidationKey, Keys};
use controller_model::kinds::rate_limit_policy::RateLimitScope;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{Kind, Mesh};

/// Adds the workloads of each mesh-wide limit whose number of replicas may have changed. `keys`
/// must already contain the changed endpoints and workloads.
pub(super) fn add_workloads(meshes: &[&Mesh; 2], keys: &mut Keys) {
    let mut policies = BTreeSet::new();
    for mesh in meshes {
        let has_limits = |namespace| {
            mesh.first_in_namespace(Kind::RateLimitPolicy, namespace)
                .is_some()
        };
        for key in &*keys {
            let nearby = match key {
                InvalidationKey::Workload(name) if has_limits(&name.namespace) => {
                    mesh.server_policies_among(mesh.specific_policies_selecting(name))
                }
                InvalidationKey::Endpoints(service) if has_limits(&service.namespace) => {
                    mesh.specific_policies_at(service)
                }
                _ => continue,
            };
            policies.extend(
                nearby
                    .iter()
                    .filter(|policy| is_shared(policy))
                    .map(ServerPolicy::key),
            );
        }
    }
    for mesh in meshes {
        for policy in mesh.server_policies_among(&policies) {
            let assigned = mesh.assigned_workloads(&policy.key());
            let workloads = mesh.workloads_under(&policy).into_iter().chain(assigned);
            keys.extend(workloads.map(InvalidationKey::Workload));
        }
    }
}

fn is_shared(policy: &ServerPolicy<'_>) -> bool {
    matches!(policy.spec, ServerSpec::RateLimit(spec) if spec.scope != RateLimitScope::Local)
}
