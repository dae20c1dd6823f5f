//! Selection of the endpoints of a Kubernetes Service that receive traffic, as in kube-proxy.

use std::collections::BTreeSet;

use controller_model::{Health, Mesh, Name, ServiceEndpoint};

/// Keeps the ready endpoints or, if there are none, those that are terminating but still serving.
///
/// The others are omitted, not marked unhealthy. Clients fall back to unhealthy endpoints when no
/// healthy one is left, and Envoy counts them when it decides to spill over to another zone.
/// Services outside Kubernetes keep that fallback.
pub fn retain_eligible(mesh: &Mesh, service: &Name, endpoints: &mut Vec<ServiceEndpoint>) {
    if !mesh.is_k8s_namespace(&service.namespace) {
        return;
    }
    let is_ready = |endpoint: &ServiceEndpoint| endpoint.health == Health::Healthy;
    if endpoints.iter().any(is_ready) {
        endpoints.retain(is_ready);
    } else {
        endpoints.retain(|endpoint| endpoint.draining);
        for endpoint in endpoints.iter_mut() {
            endpoint.health = Health::Healthy;
        }
    }
    // An address can be in several EndpointSlices, and match the selector too.
    let mut seen = BTreeSet::new();
    endpoints.retain(|e| seen.insert((e.addresses.first().copied(), e.port, e.mesh_port)));
}
