//! The requests and limits of a gateway's container.

use serde_json::{Value, json};

use super::constraints::Constraints;
use super::pod::PodResources;
use super::resource::{MIB, MILLICORE, Resource, parse};
use controller_k8s::ResourcePolicy;
use controller_model::kinds::gateway::parameters::ContainerResources;

/// Each resource with a request that covers an idle gateway, so that many fit on a small node, and
/// with the limit for a namespace that demands one.
const DEFAULTS: [(Resource, u64, u64); 2] = [
    (Resource::Cpu, 20 * MILLICORE, 500 * MILLICORE),
    (Resource::Memory, 32 * MIB, 512 * MIB),
];

/// Completes the configured resources, so that the namespace's LimitRanges and ResourceQuotas admit
/// the pod.
pub(crate) fn gateway_resources(configured: &ContainerResources, policy: &ResourcePolicy) -> Value {
    let (mut requests, mut limits) = (configured.requests.clone(), configured.limits.clone());
    for (resource, default_request, default_limit) in DEFAULTS {
        let name = resource.name();
        // A limit without a request is also the request in Kubernetes.
        if limits.contains_key(name) {
            continue;
        }
        let constraints =
            Constraints::new(Some(policy), &PodResources::new(&Value::Null), resource);
        let request = requests.get(name).and_then(|text| parse(text));
        let mut ranges = policy.limit_ranges.iter();
        let of_namespace = ranges.find_map(|item| parse(&item.default.as_ref()?.get(name)?.0));
        let limit = (constraints.needs_limit || constraints.pod_max.is_some()).then(|| {
            let preferred = of_namespace.unwrap_or(default_limit);
            constraints.fit_limit(
                preferred.min(constraints.pod_max.unwrap_or(u64::MAX)),
                request,
            )
        });
        limits.extend(limit.map(|limit| (name.to_owned(), resource.format(limit))));
        let fitted = || resource.format(constraints.fit_request(default_request, limit));
        requests.entry(name.to_owned()).or_insert_with(fitted);
    }
    json!({"requests": requests, "limits": limits})
}
