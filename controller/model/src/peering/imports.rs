//! The Services that peered meshes export to this one, and the imports that derive from them.

use std::sync::Arc;

use imbl::OrdMap;
use xds_api::maille::v1::{ExportedPort, ExportedService};

use super::{PeeredMesh, import_name};
use crate::apply::replay::OldRule;
use crate::kinds::{PeeringSpec, ServicePort, ServiceSpec, SessionAffinity};
use crate::{Mesh, Name};

/// The exports of other meshes, by Service and then by the name of the Peering.
pub(crate) type ImportTable = OrdMap<Name, OrdMap<String, Arc<ExportedService>>>;

/// An entry of the [`ImportTable`] in a snapshot.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ImportRow {
    #[prost(string, tag = "1")]
    pub peering: String,
    #[prost(message, required, tag = "2")]
    pub service: ExportedService,
}

impl Mesh {
    /// Returns the specs of all imports, under their [`import_name`].
    pub const fn import_specs(&self) -> &OrdMap<Name, Arc<ServiceSpec>> {
        &self.import_specs
    }

    /// Returns the peered meshes that export a Service, each with its version of it.
    pub fn remote_exports(&self, service: &Name) -> Vec<(PeeredMesh<'_>, &ExportedService)> {
        let Some(exports) = self.imports.get(service) else {
            return Vec::new();
        };
        let meshes = self.peered_meshes().into_iter();
        let found = meshes.filter_map(|peered| Some((peered, &**exports.get(peered.name)?)));
        found.collect()
    }

    /// Returns the Services that are imported through a Peering.
    pub fn imports_of<'a>(
        &'a self,
        peering: &'a str,
    ) -> impl Iterator<Item = (&'a Name, &'a Arc<ExportedService>)> {
        let services = self.imports.iter();
        services.filter_map(move |(name, exports)| Some((name, exports.get(peering)?)))
    }

    /// Stores another mesh's export, and returns the name of its Service.
    pub(crate) fn put_import(&mut self, peering: &str, export: ExportedService) -> Name {
        let name = Name::new(export.namespace.as_str(), export.name.as_str());
        let exports = self.imports.entry(name.clone()).or_default();
        exports.insert(peering.to_owned(), Arc::new(export));
        self.derive_import(&name);
        name
    }

    pub(crate) fn remove_import(&mut self, peering: &str, service: &Name) {
        let Some(exports) = self.imports.get_mut(service) else {
            return;
        };
        exports.remove(peering);
        if exports.is_empty() {
            self.imports.remove(service);
        }
        self.derive_import(service);
    }

    /// Discards what a Peering no longer allows, after a write has changed it from `before`.
    pub(crate) fn follow_peering(&mut self, name: &Name, before: &PeeringSpec) {
        let entry = self.peerings().get(name).cloned();
        let after = entry.as_ref().map(|entry| &entry.object.spec);
        let after = after.filter(|after| after.trust_domain == before.trust_domain);
        // `carry_trust` handles changed roots.
        let is_carried = !self.follows(OldRule::PeerTrustIsNotCarried);
        if after.is_none_or(|after| after.roots != before.roots && !is_carried) {
            self.links.remove(&name.name);
        }
        let is_allowed = |service: &Name| after.is_some_and(|it| it.imports(&service.namespace));
        let imported = self.imports_of(&name.name).map(|(service, _)| service);
        let removed: Vec<Name> = imported.filter(|it| !is_allowed(it)).cloned().collect();
        for service in &removed {
            self.remove_import(&name.name, service);
        }
    }

    /// Updates a Service's import.
    pub(crate) fn derive_import(&mut self, service: &Name) {
        let merged = self.merged_export(service).as_ref().map(to_spec);
        let name = import_name(service);
        if merged.as_ref() != self.import_specs.get(&name).map(|spec| &**spec) {
            match merged {
                Some(spec) => self.import_specs.insert(name, Arc::new(spec)),
                None => self.import_specs.remove(&name),
            };
        }
    }
}

pub(super) fn to_spec(export: &ExportedService) -> ServiceSpec {
    let port = |port: &ExportedPort| {
        Some(ServicePort {
            name: port.name.clone(),
            port: port.port.try_into().ok()?,
            app_protocol: serde_json::from_value(port.app_protocol.as_str().into()).ok(),
            ..ServicePort::default()
        })
    };
    let distribution = export.traffic_distribution.as_str();
    ServiceSpec {
        ports: export.ports.iter().filter_map(port).collect(),
        session_affinity: if export.has_client_affinity {
            SessionAffinity::ClientIP
        } else {
            SessionAffinity::default()
        },
        traffic_distribution: serde_json::from_value(distribution.into()).ok(),
        ..ServiceSpec::default()
    }
}
