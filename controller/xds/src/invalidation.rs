//! Cache invalidation: maps a mesh change to the resources that it may affect. Invalidating too
//! much is harmless, because versions are content hashes. Invalidating too little is a bug.

mod key;
mod change_set;
mod backend_tls;
mod gateways;
mod peering;
mod rate_limits;

use std::collections::BTreeSet;

pub(crate) use self::change_set::{AffectedNames, ChangeSet};
pub use self::key::InvalidationKey;
pub(crate) use self::key::NamePattern;
use super::translate::envoy_filters_in_use;
use super::translate::native::preload;
use controller_model::policies::egress::external_name;
use controller_model::{
    Affected, Instance, Kind, Mesh, MeshChange, Name, ObjectKey, Rollout, in_namespace,
};

type Keys = BTreeSet<InvalidationKey>;

/// The resources that a change may affect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invalidation {
    /// All resources.
    All,
    /// Only the resources under these keys.
    Keys(BTreeSet<InvalidationKey>),
}

impl Invalidation {
    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Keys(mut keys), Self::Keys(more)) => {
                keys.extend(more);
                Self::Keys(keys)
            }
            _ => Self::All,
        }
    }

    /// Returns whether Envoy's wildcard set may have changed. It covers service addresses
    /// and the pod addresses of headless services. `mesh` is the newer mesh.
    pub(crate) fn affects_wildcard(&self, mesh: &Mesh) -> bool {
        let Self::Keys(keys) = self else {
            return true;
        };
        let is_headless = |service: &Name| {
            [mesh, rollout_mesh(mesh)].iter().any(|mesh| {
                let entry = mesh.services().get(service);
                entry.is_some_and(|entry| mesh.is_headless(&service.namespace, &entry.object.spec))
            })
        };
        keys.iter().any(|key| match key {
            InvalidationKey::Service(_) | InvalidationKey::Address(_) => true,
            InvalidationKey::Endpoints(service) => is_headless(service),
            InvalidationKey::Pod(..)
            | InvalidationKey::Routes(_)
            | InvalidationKey::Workload(_)
            | InvalidationKey::Preload(_)
            | InvalidationKey::Gateway(_)
            | InvalidationKey::GatewayRoutes(_)
            | InvalidationKey::GatewayShard(..)
            | InvalidationKey::TrustRoots
            | InvalidationKey::ClusterIps => false,
        })
    }
}

/// Returns the resources that may differ between two meshes for any client, including one that
/// moves into or out of a rollout.
pub fn invalidate(older: &Mesh, newer: &Mesh) -> Invalidation {
    let mut result = diff_keys(older, newer);
    let (before, after) = (older.rollout(), newer.rollout());
    if before.is_some() || after.is_some() {
        result = result.merge(diff_keys(rollout_mesh(older), rollout_mesh(newer)));
    }
    let stage = |rollout: &Rollout| (rollout.id(), rollout.max_bucket());
    if before.map(stage) != after.map(stage) {
        result = result.merge(diff_keys(older, rollout_mesh(older)));
        result = result.merge(diff_keys(newer, rollout_mesh(newer)));
    }
    result
}

fn rollout_mesh(mesh: &Mesh) -> &Mesh {
    mesh.rollout().map_or(mesh, Rollout::mesh)
}

fn diff_keys(older: &Mesh, newer: &Mesh) -> Invalidation {
    // A controller's first state follows the empty one, and their diff would list the whole mesh.
    if older.incarnation() != newer.incarnation() {
        return Invalidation::All;
    }
    let Affected {
        changes, servers, ..
    } = Affected::between(older, newer);
    let mut keys: Keys = servers.into_iter().map(InvalidationKey::Workload).collect();
    let mut routed = BTreeSet::new();
    let mut namespaces = BTreeSet::new();
    let meshes = [older, newer];
    gateways::add_changes(&meshes, &changes, &mut keys);
    let mut changed = peering::add_changes(&meshes, &changes, &mut keys);
    peering::add_failover_backends(&meshes, &changes, &mut keys);
    for change in changes {
        match change {
            MeshChange::Incarnation | MeshChange::Level | MeshChange::TrustDomain => {
                return Invalidation::All;
            }
            // Revocations appear in all trust bundles, in every Envoy's rules, and in endpoints.
            MeshChange::Revocations => return Invalidation::All,
            MeshChange::Links if peering::links_differ(&meshes) => return Invalidation::All,
            MeshChange::Links | MeshChange::Import(_) => {}
            MeshChange::Roots => {
                keys.insert(InvalidationKey::TrustRoots);
            }
            MeshChange::Object(key) => match key.kind() {
                // These are rare, and may affect every workload.
                Kind::MeshSettings
                | Kind::ExternalService
                | Kind::BackendTlsPolicy
                | Kind::Peering => {
                    return Invalidation::All;
                }
                Kind::Secret | Kind::ConfigMap
                    if meshes.iter().any(|it| is_for_origination(it, &key)) =>
                {
                    return Invalidation::All;
                }
                Kind::Service => drop(changed.insert(key.name)),
                Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
                    routed.extend(meshes.iter().flat_map(|mesh| mesh.services_routed_by(&key)));
                    add_guarded_backends(&meshes, &key, &mut keys);
                }
                Kind::Workload => add_workload(&meshes, &key.name, &mut keys),
                Kind::AuthorizationPolicy | Kind::BasicAuthPolicy => {
                    add_mesh_wide_policy(&meshes, &key, &mut keys);
                    for target in meshes.iter().filter_map(|mesh| mesh.target_of(&key)) {
                        add_guarded_backends(&meshes, &target, &mut keys);
                    }
                }
                Kind::TrafficPolicy => add_traffic_policy(&meshes, &key.name, &mut keys),
                Kind::FaultPolicy => add_client_policy(&meshes, &key, &mut keys),
                // These concern only the affected servers.
                Kind::JwtPolicy | Kind::ExternalAuthPolicy | Kind::RateLimitPolicy => {}
                Kind::ReferenceGrant => {
                    namespaces.extend(meshes.iter().flat_map(|it| authorizer_users(it, &key.name)));
                }
                // `peering::add_changes` handles these.
                Kind::ServiceExport | Kind::ServiceImport => {}
                // Only gateways use these.
                Kind::Gateway
                | Kind::HttpPolicy
                | Kind::ListenerSet
                | Kind::GatewayClass
                | Kind::GatewayParameters
                | Kind::Secret
                | Kind::ConfigMap => {}
                Kind::Namespace => {
                    if meshes
                        .iter()
                        .any(|mesh| mesh.mesh_wide_policies().next().is_some())
                    {
                        namespaces.insert(key.name.name);
                    }
                }
            },
            MeshChange::Instance(name) => add_workload(&meshes, &name, &mut keys),
            MeshChange::Handover(name) => {
                let versions = meshes.map(|mesh| mesh.handovers().get(&name));
                for handover in versions.iter().flatten() {
                    for workload in handover.withheld_workloads() {
                        add_workload(&meshes, &workload, &mut keys);
                    }
                }
            }
            MeshChange::Vip(service) => add_service_addresses(&meshes, &service, &mut keys),
        }
    }
    for namespace in &namespaces {
        add_namespace_workloads(&meshes, namespace, &mut keys);
    }
    add_services(&meshes, changed, routed, &mut keys);
    rate_limits::add_workloads(&meshes, &mut keys);
    backend_tls::add_clusters(&meshes, &mut keys);
    peering::add_import_endpoints(&meshes, &mut keys);
    add_preload_lists(&meshes, &mut keys);
    // Envoy's egress listeners and routes combine the routes of several external services.
    let is_external = |key: &InvalidationKey| match key {
        InvalidationKey::Routes(service) => external_name(service).is_some(),
        _ => false,
    };
    if keys.iter().any(is_external) {
        return Invalidation::All;
    }
    Invalidation::Keys(keys)
}

/// Adds the lists of the changed Services whose listeners have other names now. Other changes must
/// not wake every sidecar of the namespace.
fn add_preload_lists(meshes: &[&Mesh; 2], keys: &mut Keys) {
    let mut renamed = Vec::new();
    for key in keys.iter() {
        if let InvalidationKey::Service(service) = key {
            let [before, after] = meshes.map(|mesh| preload::entry(mesh, service));
            if before != after {
                renamed.push(InvalidationKey::Preload(service.clone()));
            }
        }
    }
    keys.extend(renamed);
}

/// Returns whether a Secret or a ConfigMap has credentials for an external service.
fn is_for_origination(mesh: &Mesh, key: &ObjectKey) -> bool {
    let name = &key.name;
    let mut policies =
        in_namespace(mesh.backend_tls_policies(), &name.namespace).map(|(_, it)| &it.object);
    if key.kind() == Kind::ConfigMap {
        let mut references = policies.flat_map(|it| &it.spec.validation.ca_certificate_refs);
        return references.any(|reference| reference.name == name.name);
    }
    mesh.trace_headers_secret().as_ref() == Some(name)
        || policies.any(|it| it.client_secret().as_ref() == Some(name))
}

/// Returns the namespaces of the policies whose authorizer is in the namespace of `grant`.
fn authorizer_users(mesh: &Mesh, grant: &Name) -> Vec<String> {
    let policies = mesh.external_auth_policies().iter();
    let users = policies.filter(|(_, entry)| {
        let mut backends = entry.object.spec.backend_ref.iter();
        backends.any(|it| it.namespace.as_ref() == Some(&grant.namespace))
    });
    users.map(|(name, _)| name.namespace.clone()).collect()
}

/// Adds the backends of a Service's route that has a policy. Their sidecars deny its requests if
/// only gateways can enforce that policy.
fn add_guarded_backends(meshes: &[&Mesh; 2], route: &ObjectKey, keys: &mut Keys) {
    for mesh in meshes {
        if mesh.has_service_parent(route) && !mesh.policies_targeting(route).is_empty() {
            for (_, _, backend) in mesh.backends_of(route) {
                let workloads = mesh.workloads_of(&backend.service(&route.name));
                keys.extend(workloads.into_iter().map(InvalidationKey::Workload));
            }
        }
    }
}

fn add_mesh_wide_policy(meshes: &[&Mesh; 2], key: &ObjectKey, keys: &mut Keys) {
    for mesh in meshes {
        if let Some(spec) = mesh.mesh_wide_policy(key) {
            let workloads = mesh.workloads_under_mesh_wide(spec);
            keys.extend(workloads.into_iter().map(InvalidationKey::Workload));
        }
    }
}

fn add_traffic_policy(meshes: &[&Mesh; 2], name: &Name, keys: &mut Keys) {
    for policy in meshes
        .iter()
        .filter_map(|it| it.traffic_policies().get(name))
    {
        let target = &policy.object.spec.target_ref;
        let target = target.kind.service(&name.namespace, &target.name);
        keys.extend([
            InvalidationKey::Service(target.clone()),
            InvalidationKey::Routes(target.clone()),
            // Locality priorities depend on the load-balancing policy.
            InvalidationKey::Endpoints(target.clone()),
        ]);
        add_headless_pods(meshes, &target, keys);
        // The routes of Envoy and gRPC have their backends' hash keys.
        for mesh in meshes {
            for route in mesh.routes_to(&target) {
                let parents = mesh.services_routed_by(route);
                keys.extend(parents.into_iter().map(InvalidationKey::Routes));
            }
        }
    }
}

/// Adds the routes and listeners of the Services that an attached policy targets.
fn add_client_policy(meshes: &[&Mesh; 2], key: &ObjectKey, keys: &mut Keys) {
    let targeted = meshes.iter().flat_map(|it| it.services_targeted_by(key));
    let services: BTreeSet<Name> = targeted.collect();
    // The listeners of Envoy and gRPC have a policy's filter only where they need it.
    add_listeners(meshes, &services, keys);
    keys.extend(services.into_iter().map(InvalidationKey::Routes));
}

/// Adds keys for `changed` services: their own resources, and the routes that target them.
/// Also adds what the routes of `routed` services affect.
fn add_services(
    meshes: &[&Mesh; 2],
    changed: BTreeSet<Name>,
    mut routed: BTreeSet<Name>,
    keys: &mut Keys,
) {
    for name in &changed {
        let [before, after] = meshes.map(|mesh| mesh.service(name).map(|spec| &spec.cluster_ips));
        if before != after {
            keys.insert(InvalidationKey::ClusterIps);
        }
        add_headless_pods(meshes, name, keys);
        keys.extend([
            InvalidationKey::Routes(name.clone()),
            InvalidationKey::Endpoints(name.clone()),
        ]);
    }
    for mesh in meshes {
        let routes = changed.iter().flat_map(|service| mesh.routes_to(service));
        routed.extend(routes.flat_map(|route| mesh.services_routed_by(route)));
    }
    // A TCPRoute or TLSRoute makes ports opaque for the workloads in its namespace.
    let namespaces: BTreeSet<&str> = changed
        .union(&routed)
        .filter(|service| meshes.iter().any(|mesh| mesh.has_l4_routes(service)))
        .map(|service| service.namespace.as_str())
        .collect();
    for namespace in namespaces {
        add_namespace_workloads(meshes, namespace, keys);
    }
    add_authorizer_clients(meshes, &(&changed | &routed), keys);
    let mut listening = changed;
    // Envoy listeners include HTTP filters and L4 route filters only where a route needs them.
    let have_filters = |service: &&Name| {
        let [before, after] = meshes.map(|mesh| envoy_filters_in_use(mesh, service));
        before != after || meshes.iter().any(|mesh| mesh.has_l4_routes(service))
    };
    listening.extend(routed.iter().filter(have_filters).cloned());
    add_listeners(meshes, &listening, keys);
    keys.extend(routed.into_iter().map(InvalidationKey::Routes));
}

/// Adds the servers that send checks to one of `services`. An Envoy's filter names the backend of
/// the authorizer's routes.
fn add_authorizer_clients(meshes: &[&Mesh; 2], services: &BTreeSet<Name>, keys: &mut Keys) {
    for mesh in meshes {
        let referrers = services.iter().flat_map(|service| mesh.referrers(service));
        for key in referrers.filter(|key| key.kind() == Kind::ExternalAuthPolicy) {
            let policy = mesh.server_policy(key);
            let servers = policy.iter().flat_map(|it| mesh.workloads_under(it));
            let servers = servers.chain(mesh.assigned_workloads(key));
            keys.extend(servers.map(InvalidationKey::Workload));
        }
    }
}

/// Adds the services' listeners, including explicit upstream listeners.
fn add_listeners(meshes: &[&Mesh; 2], services: &BTreeSet<Name>, keys: &mut Keys) {
    for service in services {
        add_service_addresses(meshes, service, keys);
        let referrers = meshes.iter().flat_map(|mesh| mesh.referrers(service));
        let callers = referrers.filter(|key| key.kind() == Kind::Workload);
        keys.extend(callers.map(|key| InvalidationKey::Workload(key.name.clone())));
    }
}

fn add_service_addresses(meshes: &[&Mesh; 2], service: &Name, keys: &mut Keys) {
    keys.insert(InvalidationKey::Service(service.clone()));
    for mesh in meshes {
        let addresses = mesh.addresses_of(service).into_iter();
        let addresses = addresses.chain(mesh.exposed_ips(service));
        keys.extend(addresses.map(InvalidationKey::Address));
    }
}

/// Adds the pods of a headless service, which are addressed by IP but configured by the service.
fn add_headless_pods(meshes: &[&Mesh; 2], service: &Name, keys: &mut Keys) {
    for mesh in meshes {
        let pods = mesh.headless_pods(service);
        pods.iter()
            .for_each(|pod| add_pod_addresses(mesh, pod, keys));
    }
}

/// Adds a workload's addresses, and all others with those addresses, since ownership may have
/// moved.
fn add_pod_addresses(mesh: &Mesh, name: &Name, keys: &mut Keys) {
    let Some(instance) = mesh.instance(name) else {
        return;
    };
    for address in instance.ip_addresses() {
        for pod in mesh.pods_at(&address).chain(mesh.hosts_at(&address)) {
            keys.insert(InvalidationKey::Pod(pod.namespace.clone(), address));
        }
        for pod in mesh.pods_at(&address) {
            let host_ports = mesh.instance(pod).into_iter();
            let host_ports = host_ports.flat_map(Instance::host_port_addresses);
            keys.extend(host_ports.map(|it| InvalidationKey::Pod(pod.namespace.clone(), it.ip())));
            // A pod decides how an EndpointSlice endpoint at its address is called, and that
            // endpoint's Service can declare the protocol of the pod's port.
            if pod != name {
                add_endpoints(mesh, pod, keys);
                keys.insert(InvalidationKey::Workload(pod.clone()));
            }
        }
    }
}

/// Adds the endpoints of every Service that selects a workload, or lists it in an EndpointSlice.
fn add_endpoints(mesh: &Mesh, name: &Name, keys: &mut Keys) {
    let selecting = mesh.services_selecting(&name.namespace, &mesh.merged_labels(name));
    let listing = mesh.instance(name).and_then(Instance::slice_service);
    let services = selecting.into_iter().cloned().chain(listing);
    keys.extend(services.map(InvalidationKey::Endpoints));
}

/// Adds a workload's own resources, and the endpoints of services that select or selected it.
fn add_workload(meshes: &[&Mesh; 2], name: &Name, keys: &mut Keys) {
    keys.insert(InvalidationKey::Workload(name.clone()));
    for mesh in meshes {
        add_endpoints(mesh, name, keys);
        add_pod_addresses(mesh, name, keys);
    }
    // A node's ports exist only while the node has at least one pod.
    let entries = meshes.iter().filter_map(|mesh| mesh.instances().get(name));
    let nodes = entries.flat_map(|entry| entry.instance.node_ips());
    let changed = nodes.filter(|ip| meshes[0].is_node(ip) != meshes[1].is_node(ip));
    keys.extend(changed.map(InvalidationKey::Address));
}

fn add_namespace_workloads(meshes: &[&Mesh; 2], namespace: &str, keys: &mut Keys) {
    for mesh in meshes {
        let workloads = in_namespace(mesh.workloads(), namespace).map(|(name, _)| name);
        let instances = in_namespace(mesh.instances(), namespace).map(|(name, _)| name);
        let names = workloads.chain(instances).cloned();
        keys.extend(names.map(InvalidationKey::Workload));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use xds_api::type_url::TypeUrl;

    use super::*;
    use crate::names::ListenerName;
    use crate::scope::Dialect;

    #[test]
    fn a_listener_changes_only_if_it_is_invalidated_and_has_the_policies_of_the_model() {
        use crate::translate::{allow_policies, translate};
        use controller_capabilities::servers::Server;

        controller_model::testing::random::for_random_changes(|before, after| {
            let changes = ChangeSet::new(invalidate(before, after));
            let pods = after
                .instances()
                .values()
                .map(|entry| &entry.instance)
                .filter(|it| it.is_pod());
            for workload in pods.map(|pod| &pod.name).chain(after.workloads().keys()) {
                let name = ListenerName::Inbound(workload.clone()).resource();
                if !changes.affects(Dialect::Native, TypeUrl::Listener, &name) {
                    let [old, new] = [before, after].map(|mesh| {
                        translate(Dialect::Native, mesh, TypeUrl::Listener, &name, None).unwrap()
                    });
                    assert_eq!(old.resource.version(), new.resource.version(), "{name}");
                }
                let server = Server::new(after, workload, 8080);
                let expected = BTreeSet::from_iter(
                    server
                        .policies()
                        .filter(|it| it.is_allow())
                        .map(|it| it.name.to_string()),
                );
                assert_eq!(
                    BTreeSet::from_iter(allow_policies(after, workload, Some(8080))),
                    expected,
                    "{name}"
                );
            }
        });
    }

    #[test]
    fn a_port_that_is_no_longer_withheld_invalidates_its_endpoints() {
        use controller_model::policies::handover::{Assignment, Handover, WorkloadPort};
        use controller_model::testing::{TestLog, instance, service};
        use controller_model::{Command, Name};

        let mut log = TestLog::new();
        log.run(Command::Register(instance("web", 1)))
            .into_result()
            .unwrap();
        log.put(&service("web")).into_result().unwrap();
        let port = WorkloadPort {
            workload: "web".to_owned(),
            port: 8080,
        };
        let [before, after] = [vec![port], Vec::new()].map(|withheld| {
            log.run(Command::UpdateHandover(Handover {
                name: Name::new("default", "1"),
                assignments: vec![Assignment::default()],
                withheld,
                ..Handover::default()
            }));
            log.state.clone()
        });
        let Invalidation::Keys(keys) = invalidate(before.mesh(), after.mesh()) else {
            panic!("everything is invalidated");
        };
        assert!(keys.contains(&InvalidationKey::Endpoints(Name::new("default", "web"))));
    }
}
