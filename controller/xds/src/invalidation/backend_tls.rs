//! The clusters of Envoy that depend on whether a Service has unmeshed endpoints.

use super::{InvalidationKey, Keys, add_headless_pods};
use controller_model::{Mesh, Name};

/// Adds the Services with a `BackendTLSPolicy` that gain their first unmeshed endpoint, or lose
/// their last.
pub(super) fn add_clusters(meshes: &[&Mesh; 2], keys: &mut Keys) {
    let [older, newer] = *meshes;
    if newer.backend_tls_policies().is_empty() {
        return;
    }
    let has_changed = |service: &Name, port: u16| {
        newer.sidecar_tls_policy(service, port).is_some()
            && older.has_unmeshed_endpoint(service, port)
                != newer.has_unmeshed_endpoint(service, port)
    };
    let mut changed = Vec::new();
    for key in keys.iter() {
        if let InvalidationKey::Endpoints(service) = key
            && let Some(spec) = newer.service(service)
            && spec
                .ports
                .iter()
                .any(|port| has_changed(service, port.port))
        {
            changed.push(service.clone());
        }
    }
    for service in changed {
        add_headless_pods(meshes, &service, keys);
        keys.insert(InvalidationKey::Service(service));
    }
}
