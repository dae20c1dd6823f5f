//! The objects whose traffic changes when a mesh rises to [`BALANCING_LEVEL`]. Each function
//! compares the translation at the mesh's level with that at the new one.

pub(crate) mod backend_tls;
pub(crate) mod fallback;
pub(crate) mod retries;

use std::collections::BTreeSet;

use xds_api::envoy::config::endpoint::v3::LbEndpoint;

use super::upstream::locality::{prioritized, relevant_location, workload_location};
use super::upstream::policy::policy;
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use controller_model::kinds::mesh_settings::SETTINGS_NAME;
use controller_model::mesh::cluster_name;
use controller_model::upgrade::BALANCING_LEVEL;
use controller_model::{Kind, Mesh, MeshMode, Name, ObjectKey};

/// Returns the objects that leave the algorithm of a port with several endpoints to the default:
/// its `TrafficPolicy` if that has a balancer, or else `MeshSettings`.
pub fn balancer_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let mut found = BTreeSet::new();
    // Envoy and proxyless gRPC use `roundRobin` at both levels.
    if !mesh.has_mode(MeshMode::Native, None) && mesh.gateways().is_empty() {
        return found;
    }
    let finalized = mesh.at_level(BALANCING_LEVEL);
    let services = mesh.services().keys().chain(mesh.import_specs().keys());
    for port in visible_ports(mesh, services, is_visible) {
        let algorithm = |mesh: &Mesh| policy(mesh, &port).balancer.algorithm;
        if algorithm(mesh) == algorithm(&finalized) || count_endpoints(mesh, &port) < 2 {
            continue;
        }
        found.insert(match mesh.traffic_policy(&port.service, port.port) {
            Some((name, spec)) if spec.balancer.is_some() => {
                ObjectKey::new(Kind::TrafficPolicy, name.clone())
            }
            _ => ObjectKey::new(Kind::MeshSettings, cluster_name(SETTINGS_NAME)),
        });
    }
    found
}

/// Returns the Services for which some client of the mesh stops preferring nearer endpoints.
pub fn locality_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let finalized = mesh.at_level(BALANCING_LEVEL);
    let clients = zone_preferring_clients(mesh);
    let mut found = BTreeSet::new();
    for port in visible_ports(mesh, mesh.services().keys(), is_visible) {
        let relevant = |mesh, client| relevant_location(Dialect::Envoy, mesh, &port, client);
        let locations = clients
            .iter()
            .map(|client| (relevant(mesh, client), relevant(&finalized, client)));
        let locations: BTreeSet<(&str, &str)> = locations.collect();
        let differs = |(before, after): (&str, &str)| {
            priorities(mesh, &port, before) != priorities(&finalized, &port, after)
        };
        if locations.into_iter().any(differs) {
            found.insert(ObjectKey::new(Kind::Service, port.service));
        }
    }
    found
}

/// Returns one location for the hosts of each zone, and one for its pods with an Envoy. A host's
/// sidecar of the previous release ranks the endpoints itself, as the controller does for Envoy.
fn zone_preferring_clients(mesh: &Mesh) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut locations = Vec::new();
    for (name, entry) in mesh.instances() {
        let instance = &entry.instance;
        let prefers_zone = match instance.mesh() {
            MeshMode::Envoy | MeshMode::Grpc => true,
            MeshMode::Native => !instance.is_pod(),
            MeshMode::None => false,
        };
        if prefers_zone && seen.insert((super::workload::locality(mesh, name), instance.is_pod())) {
            // The native dialect omits the client's addresses, which affect no priority.
            locations.push(workload_location(Dialect::Native, mesh, name).into_owned());
        }
    }
    locations
}

/// Returns the priority of each locality of a port's endpoints.
fn priorities(mesh: &Mesh, port: &ServicePortRef, client: &str) -> Vec<u32> {
    let endpoints = mesh.endpoints(&port.service, port.port);
    let groups = prioritized(mesh, port, client, endpoints, |_| {
        Some(LbEndpoint::default())
    });
    groups.iter().map(|group| group.priority).collect()
}

/// Counts a port's endpoints in this mesh and in peered ones.
fn count_endpoints(mesh: &Mesh, port: &ServicePortRef) -> usize {
    let remote = mesh.remote_ports(&(port.service.clone(), port.port));
    let remote: usize = remote.iter().map(|it| it.export.endpoints.len()).sum();
    mesh.endpoints(&port.service, port.port).len() + remote
}

fn visible_ports<'a>(
    mesh: &Mesh,
    services: impl Iterator<Item = &'a Name>,
    is_visible: &dyn Fn(&str) -> bool,
) -> Vec<ServicePortRef> {
    let mut ports = Vec::new();
    for name in services.filter(|name| is_visible(&name.namespace)) {
        for port in mesh.service(name).into_iter().flat_map(|spec| &spec.ports) {
            ports.push(ServicePortRef::new(&name.namespace, &name.name, port.port));
        }
    }
    ports
}
