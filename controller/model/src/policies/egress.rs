//! Egress policy: the mode, the external services and the TLS policies that apply to a client.
//!
//! To routes and policies, the `ExternalService` `api` is a Service named `api.external`, which
//! [`Mesh::service`] returns. It has no virtual IP and no endpoints.

pub use crate::kinds::external_service::{external_name, service_name};
use crate::{
    Mesh, Name, in_namespace,
    kinds::{
        BackendTlsPolicy, ExternalServiceSpec,
        backend_tls_policy::BackendTlsTarget,
        external_service::{EXTERNAL_SUFFIX, EgressMode, ExternalPort},
        mesh_settings::SETTINGS_NAMESPACE,
    },
};

/// Returns whether a backend is an `ExternalService` that applies to only one namespace, whose
/// editors choose its hosts.
pub fn is_namespaced_external(backend: &Name) -> bool {
    backend.name.ends_with(EXTERNAL_SUFFIX) && backend.namespace != SETTINGS_NAMESPACE
}

/// One port of an `ExternalService`.
#[derive(Clone, Copy, Debug)]
pub struct ExternalTarget<'a> {
    /// The name of the `ExternalService`.
    pub name: &'a Name,
    /// Its spec.
    pub spec: &'a ExternalServiceSpec,
    /// The port.
    pub port: &'a ExternalPort,
}

impl ExternalTarget<'_> {
    /// Returns the Gateway through which the traffic leaves.
    pub fn gateway(&self) -> Option<Name> {
        self.spec.gateway(self.name)
    }
}

impl Mesh {
    /// Returns the egress mode of a namespace's workloads.
    pub fn egress_mode(&self, namespace: &str) -> EgressMode {
        let settings = self.settings();
        settings.map_or(EgressMode::Allow, |it| {
            it.object.spec.egress.mode_of(namespace)
        })
    }

    /// Returns the ports that a namespace's workloads may reach, its own before the mesh-wide ones.
    pub fn external_targets(&self, namespace: &str) -> Vec<ExternalTarget<'_>> {
        let shared = (namespace != SETTINGS_NAMESPACE).then_some(SETTINGS_NAMESPACE);
        let mut targets = Vec::new();
        for owner in std::iter::once(namespace).chain(shared) {
            for (name, entry) in in_namespace(self.external_services(), owner) {
                let spec = &entry.object.spec;
                let ports = spec.ports.iter();
                targets.extend(ports.map(|port| ExternalTarget { name, spec, port }));
            }
        }
        targets
    }

    /// Looks up a port by the [`service_name`] of its `ExternalService`.
    pub fn external_target(&self, service: &Name, number: u16) -> Option<ExternalTarget<'_>> {
        let name = external_name(service)?;
        let (name, entry) = self.external_services().get_key_value(&name)?;
        let spec = &entry.object.spec;
        let port = spec.ports.iter().find(|port| port.port == number)?;
        Some(ExternalTarget { name, spec, port })
    }

    /// Returns whether the Envoys of the namespace `client` may use a route's backend. Envoy
    /// connects to any address of a host, so another namespace could lead it to its own loopback.
    pub fn envoy_may_use(&self, backend: &Name, client: Option<&str>) -> bool {
        !is_namespaced_external(backend) || client == Some(backend.namespace.as_str())
    }

    /// Returns whether a Service's own routes have a backend that only the Envoys of its namespace
    /// may use.
    pub fn has_namespaced_backends(&self, service: &Name) -> bool {
        let mut externals = in_namespace(self.external_services(), &service.namespace);
        let routes = self.attached_routes(service);
        let mut routes = routes.filter(|route| route.name.namespace == service.namespace);
        externals.next().is_some()
            && routes.any(|route| {
                let mut backends = self.backends_of(route).into_iter();
                backends.any(|(_, _, it)| !self.envoy_may_use(&it.service(&route.name), None))
            })
    }

    /// Returns the TLS policy of an HTTP port.
    pub fn tls_policy(&self, target: ExternalTarget<'_>) -> Option<&BackendTlsPolicy> {
        if !target.port.app_protocol.is_http() {
            return None;
        }
        self.effective_tls_policy(
            target.name,
            &target.port.name,
            BackendTlsTarget::is_external,
        )
    }
}
