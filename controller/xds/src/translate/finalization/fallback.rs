//! The Services whose opaque connections stop falling back to unhealthy hosts at finalization.

use std::collections::BTreeSet;

use super::visible_ports;
use crate::translate::upstream::policy::unhealthy_fallback;
use crate::translate::upstream::protocol::{may_be_opaque, protocol_of};
use crate::translate::workload::protocols;
use controller_model::{Kind, Mesh, ObjectKey, ServiceEndpoint};

/// Returns the Services that may send opaque connections to a registered host, and have no label
/// that decides the fallback. The mesh cannot tell whether a host has a health check.
pub fn fallback_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let accepts_opaque = |endpoint: &ServiceEndpoint| {
        let host = mesh.instance(&endpoint.name);
        let declared = protocols(host, mesh.workload(&endpoint.name));
        host.is_some()
            && declared
                .get(&endpoint.port)
                .copied()
                .is_none_or(may_be_opaque)
    };
    let mut found = BTreeSet::new();
    // On Kubernetes, clients never get unhealthy endpoints.
    let services = mesh.services().keys();
    let services = services.filter(|name| !mesh.is_k8s_namespace(&name.namespace));
    for port in visible_ports(mesh, services, is_visible) {
        if protocol_of(mesh, &port).is_some_and(may_be_opaque)
            && unhealthy_fallback(mesh, &port).is_none()
            && mesh
                .endpoints(&port.service, port.port)
                .iter()
                .any(accepts_opaque)
        {
            found.insert(ObjectKey::new(Kind::Service, port.service));
        }
    }
    found
}
