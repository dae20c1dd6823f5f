//! The cluster settings of an `ExternalService` that all dialects share, and TLS origination.

use crate::names::ServicePortRef;
use controller_model::Mesh;
use controller_model::gateway::Certificate;
use controller_model::kinds::backend_tls_policy::{BackendTlsPolicy, TrustedRoots};
use controller_model::policies::egress::{ExternalTarget, service_name};

/// The TLS that a proxy originates.
pub(crate) struct OriginatedTls {
    /// The SNI and the name to verify. `None` means the host that the proxy connects to.
    pub(crate) server_name: Option<String>,
    /// `None` if the policy is unusable, so that all requests must fail.
    pub(crate) roots: Option<TrustedRoots>,
    /// If there are any of these or of `uris`, the certificate needs one of them instead of the
    /// server name.
    pub(crate) dns_names: Vec<String>,
    pub(crate) uris: Vec<String>,
    /// Only for an `ExternalService`, and only native proxies present it.
    pub(crate) client_certificate: Option<Certificate>,
}

impl OriginatedTls {
    /// Translates a policy.
    pub(crate) fn new(mesh: &Mesh, policy: &BackendTlsPolicy) -> Self {
        let validation = &policy.spec.validation;
        Self {
            server_name: Some(validation.hostname.clone()),
            roots: mesh.trusted_roots(policy).ok(),
            dns_names: validation.dns_names(),
            uris: validation.uris(),
            client_certificate: None,
        }
    }
}

/// Returns the TLS to originate to a port, if it has a `BackendTLSPolicy`.
pub(crate) fn originated_tls(mesh: &Mesh, target: ExternalTarget<'_>) -> Option<OriginatedTls> {
    let policy = mesh.tls_policy(target)?;
    let mut tls = OriginatedTls::new(mesh, policy);
    match mesh.client_certificate(policy) {
        Ok(certificate) => tls.client_certificate = certificate,
        Err(_) => tls.roots = None,
    }
    tls.server_name.take_if(|name| target.spec.covers(name));
    Some(tls)
}

/// Returns the name of a port's routes and cluster.
pub(crate) fn port_ref(target: ExternalTarget<'_>) -> ServicePortRef {
    ServicePortRef {
        service: service_name(target.name),
        port: target.port.port,
    }
}
