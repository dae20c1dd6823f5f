//! The cluster settings of an `ExternalService` that all dialects share.

use crate::model::Mesh;
use crate::model::egress::{ExternalTarget, service_name};
use crate::model::kinds::backend_tls_policy::TrustedRoots;
use crate::xds::names::ServicePortRef;

/// The TLS that a proxy originates.
pub(crate) struct OriginatedTls {
    /// The SNI and the name to verify. `None` means the host that the proxy connects to.
    pub(crate) server_name: Option<String>,
    /// `None` if the policy is unusable, so that all requests must fail.
    pub(crate) roots: Option<TrustedRoots>,
}

/// Returns the TLS to originate to a port, if it has a `BackendTLSPolicy`.
pub(crate) fn originated_tls(mesh: &Mesh, target: ExternalTarget<'_>) -> Option<OriginatedTls> {
    let policy = mesh.tls_policy(target)?;
    let hostname = &policy.validation.hostname;
    Some(OriginatedTls {
        server_name: (!target.spec.covers(hostname)).then(|| hostname.clone()),
        roots: policy.trusted_roots().ok(),
    })
}

/// Returns the name of a port's routes and cluster.
pub(crate) fn port_ref(target: ExternalTarget<'_>) -> ServicePortRef {
    ServicePortRef {
        service: service_name(target.name),
        port: target.port.port,
    }
}
