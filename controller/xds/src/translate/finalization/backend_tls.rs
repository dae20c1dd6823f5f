//! The `BackendTLSPolicy` objects that may break sidecars' requests at the next feature level.

use std::collections::BTreeSet;

use controller_model::kinds::BackendTlsPolicy;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// Returns the policies under which sidecars begin to use TLS for a port that may not expect it. If
/// a port does expect TLS, the plaintext requests that change have failed so far.
pub fn backend_tls_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let mut found = BTreeSet::new();
    for (name, entry) in mesh.backend_tls_policies().iter() {
        let policy = &entry.object;
        let may_break = |port: &(Name, u16)| !expects_tls(mesh, policy, port);
        if is_visible(&name.namespace) && mesh.unmeshed_tls_ports(policy).iter().any(may_break) {
            found.insert(ObjectKey::new(Kind::BackendTlsPolicy, name.clone()));
        }
    }
    found
}

/// Returns whether the policy names a port, or a gateway already sends requests to it over TLS.
fn expects_tls(mesh: &Mesh, policy: &BackendTlsPolicy, port: &(Name, u16)) -> bool {
    let (service, number) = port;
    let port_name = mesh.service_port(service, *number).map(|port| &port.name);
    let is_named = policy.spec.target_refs.iter().any(|target| {
        target.is_service()
            && target.name == service.name
            && target.section_name.as_ref() == port_name
    });
    let has_gateway = mesh.gateway_routes_to(service).any(|route| {
        !route.kind().routes_connections() && mesh.permitted_backends(route, None).contains(port)
    });
    is_named || (has_gateway && mesh.trusted_roots(policy).is_ok())
}
