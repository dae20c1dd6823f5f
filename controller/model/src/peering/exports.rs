//! The Services that this mesh exports.

use crate::kinds::{InternalTrafficPolicy, ServiceSpec};
use crate::{Mesh, Name};

impl Mesh {
    /// Returns a Service's spec if it has a valid `ServiceExport`.
    pub fn exported_spec(&self, service: &Name) -> Option<&ServiceSpec> {
        self.service_exports().get(service)?;
        let spec = &self.services().get(service)?.object.spec;
        (spec.internal_traffic_policy != InternalTrafficPolicy::Local).then_some(spec)
    }

    /// Returns the Services that are exported to at least one mesh.
    pub fn exported_services(&self) -> Vec<(&Name, &ServiceSpec)> {
        let meshes = self.peered_meshes();
        let is_wanted = |name: &&Name| meshes.iter().any(|it| it.spec.exports(&name.namespace));
        let names = self.service_exports().keys().filter(is_wanted);
        let services = names.filter_map(|name| Some((name, self.exported_spec(name)?)));
        services.collect()
    }

    /// Returns the trust domains to which a namespace's exports apply.
    pub fn export_domains(&self, namespace: &str) -> Vec<String> {
        let meshes = self.peered_meshes().into_iter();
        let meshes = meshes.filter(|peered| peered.spec.exports(namespace));
        meshes.map(|it| it.spec.trust_domain.clone()).collect()
    }
}
