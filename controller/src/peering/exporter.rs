//! Turns the versions of the mesh into the updates of one peered mesh's stream. Pure.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1::{ExportUpdate, ExportedEndpoint, ExportedService, PeeringTrust};

use super::batches;
use controller_core::security::pki::fingerprint;
use controller_model::kinds::gateway::listener::Listener;
use controller_model::kinds::peering::PEERING_PROTOCOL;
use controller_model::peering::PeeredMesh;
use controller_model::{Health, Mesh, MeshMode, Name, ServiceEndpoint, in_namespace};
use controller_xds::{self as xds, Invalidation, InvalidationKey};

/// What one stream has been sent.
#[derive(Debug, Default)]
pub(super) struct Exporter {
    mesh: Option<Mesh>,
    trust: Option<PeeringTrust>,
    services: BTreeMap<Name, ExportedService>,
}

impl Exporter {
    /// Returns the updates that lead to `mesh`. The first call returns the complete list.
    pub(super) fn advance(&mut self, mesh: &Mesh, peered: PeeredMesh<'_>) -> Vec<ExportUpdate> {
        let previous = self.mesh.replace(mesh.clone());
        if previous
            .as_ref()
            .is_some_and(|it| it.index() == mesh.index())
        {
            return Vec::new();
        }
        let (mut changed, mut removed) = (Vec::new(), Vec::new());
        for name in self.candidates(previous.as_ref(), mesh) {
            let is_wanted = peered.spec.exports(&name.namespace);
            match is_wanted.then(|| export(mesh, &name)).flatten() {
                Some(export) if self.services.get(&name) == Some(&export) => {}
                Some(export) => {
                    changed.push(export.clone());
                    self.services.insert(name, export);
                }
                None => removed.extend(self.services.remove(&name).map(|_| named(&name))),
            }
        }
        let updates = batches(changed).into_iter().map(|services| ExportUpdate {
            services,
            ..ExportUpdate::default()
        });
        let mut updates: Vec<ExportUpdate> = updates.collect();
        let trust = Some(trust(mesh, peered));
        if let Some(first) = updates.first_mut().filter(|_| trust != self.trust) {
            first.trust.clone_from(&trust);
            self.trust = trust;
        }
        if let Some(last) = updates.last_mut() {
            last.removed = removed;
            last.completes_list = previous.is_none();
        }
        updates.retain(|update| *update != ExportUpdate::default());
        updates
    }

    /// Returns the Services whose export may have changed. It has a part of their xDS resources.
    fn candidates(&self, previous: Option<&Mesh>, mesh: &Mesh) -> BTreeSet<Name> {
        match previous.map(|previous| xds::invalidate(previous, mesh)) {
            Some(Invalidation::Keys(keys)) => {
                let services = keys.into_iter().filter_map(|key| match key {
                    InvalidationKey::Endpoints(service) => Some(service),
                    _ => None,
                });
                services.collect()
            }
            Some(Invalidation::All) | None => {
                let names = mesh.service_exports().keys().chain(self.services.keys());
                names.cloned().collect()
            }
        }
    }
}

fn named(service: &Name) -> ExportedService {
    ExportedService {
        namespace: service.namespace.clone(),
        name: service.name.clone(),
        ..ExportedService::default()
    }
}

fn export(mesh: &Mesh, service: &Name) -> Option<ExportedService> {
    let mut export = mesh.local_export(service)?;
    for port in &mut export.ports {
        let mut endpoints = mesh.endpoints(service, port.port.try_into().ok()?);
        endpoints.retain(|endpoint| endpoint.mesh == MeshMode::Native);
        xds::retain_eligible(mesh, service, &mut endpoints);
        let endpoints = endpoints.into_iter().filter_map(|it| endpoint(mesh, it));
        port.endpoints = endpoints.collect();
    }
    Some(export)
}

fn endpoint(mesh: &Mesh, endpoint: ServiceEndpoint) -> Option<ExportedEndpoint> {
    (endpoint.health != Health::Unknown).then_some(())?;
    Some(ExportedEndpoint {
        address: endpoint.addresses.first()?.to_string(),
        workload: endpoint.name.name,
        target_port: endpoint.port.into(),
        mesh_port: endpoint.mesh_port.into(),
        identity: mesh.current_identity(&endpoint.identity).into_owned(),
        locality: endpoint.locality,
        is_healthy: endpoint.health == Health::Healthy,
    })
}

fn trust(mesh: &Mesh, peered: PeeredMesh<'_>) -> PeeringTrust {
    let roots = mesh.roots().iter();
    PeeringTrust {
        roots: roots.map(|root| root.certificate.clone()).collect(),
        revoked: Some(xds::revoked_peers(mesh)),
        // This is how the other mesh learns that its own stream does not arrive.
        confirmed_roots: peered
            .link
            .filter(|_| peered.is_connected())
            .map(|it| it.acked_roots.clone())
            .unwrap_or_default(),
        gateway_epoch: gateway_epoch(mesh),
    }
}

/// Hashes the proxies that serve a peering listener and are not draining.
fn gateway_epoch(mesh: &Mesh) -> u64 {
    let mut running = String::new();
    for gateway in &peering_gateways(mesh) {
        let identity = xds::gateway_identity(mesh, gateway);
        let instances = in_namespace(mesh.instances(), &gateway.namespace);
        let instances = instances.map(|(_, entry)| &entry.instance);
        for instance in instances.filter(|it| it.identity == identity && !it.draining) {
            running += &format!("{}#{},", instance.name, instance.generation);
        }
    }
    let hash = fingerprint(running.as_bytes());
    u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has more than 8 bytes"))
}

/// Returns the Gateways that have a peering listener, of their own or in a ListenerSet.
fn peering_gateways(mesh: &Mesh) -> BTreeSet<Name> {
    let has_peering = |listeners: &[Listener]| {
        let mut protocols = listeners.iter().map(|listener| &listener.protocol);
        protocols.any(|protocol| protocol == PEERING_PROTOCOL)
    };
    let own = mesh.gateways().iter();
    let own = own.filter(|(_, entry)| has_peering(&entry.object.spec.listeners));
    let sets = mesh.listener_sets().iter();
    let sets = sets.filter(|(_, entry)| has_peering(&entry.object.spec.listeners));
    let parents = sets.map(|(name, entry)| entry.object.spec.gateway(name));
    own.map(|(name, _)| name.clone()).chain(parents).collect()
}
