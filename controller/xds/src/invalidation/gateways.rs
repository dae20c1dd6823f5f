//! Invalidation of the resources of Gateways. A change to a route, its backends or its policies
//! affects only the shards of its hostnames.

use std::collections::BTreeSet;

use super::{InvalidationKey, Keys};
use crate::translate::served_gateway;
use controller_model::gateway::resolve;
use controller_model::kinds::policy_target::PolicyTarget;
use controller_model::kinds::rate_limit_policy::RateLimitScope;
use controller_model::policies::egress::service_name;
use controller_model::policies::policy_attachment::target_key;
use controller_model::{Kind, Mesh, MeshChange, Name, ObjectKey};

/// Adds the Gateway resources that `changes` may affect.
pub(super) fn add_changes(meshes: &[&Mesh; 2], changes: &[MeshChange], keys: &mut Keys) {
    if meshes.iter().all(|mesh| mesh.gateways().is_empty()) {
        return;
    }
    let (mut kinds, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
    let mut has_new_replicas = false;
    for change in changes {
        match change {
            MeshChange::Object(key) => {
                kinds.insert(key.kind());
                if key.kind() == Kind::Namespace {
                    namespaces.insert(key.name.name.as_str());
                }
                meshes.iter().for_each(|mesh| add_object(mesh, key, keys));
            }
            MeshChange::Instance(name) => {
                has_new_replicas |= meshes.iter().any(|mesh| is_replica(mesh, name));
            }
            _ => {}
        }
    }
    if kinds.iter().any(|kind| kind.is_gateway_kind()) {
        add_listeners(meshes, kinds.contains(&Kind::ReferenceGrant), keys);
    }
    for mesh in meshes {
        if !namespaces.is_empty() {
            // A listener may select routes by the labels of their namespace.
            let routes = mesh.routes();
            let routes = routes.filter(|route| namespaces.contains(route.name.namespace.as_str()));
            routes.for_each(|route| add_attachment(mesh, &route, keys));
        }
        if has_new_replicas {
            add_shared_limits(mesh, keys);
        }
        if has_new_replicas || kinds.contains(&Kind::Gateway) {
            add_egress_endpoints(mesh, keys);
        }
    }
    add_closed_listeners(meshes[1], keys);
}

/// Adds the listener of each Gateway whose changed routes may open or close a ListenerSet's hosts.
fn add_closed_listeners(mesh: &Mesh, keys: &mut Keys) {
    let changed = keys.iter().filter_map(|key| match key {
        InvalidationKey::GatewayShard(gateway, _) => Some(gateway.clone()),
        _ => None,
    });
    for name in changed.collect::<BTreeSet<Name>>() {
        if mesh.listener_sets_of(&name).next().is_some()
            && resolve(mesh, &name).is_some_and(|it| it.has_unserved_set_listener())
        {
            keys.insert(InvalidationKey::Gateway(name));
        }
    }
}

fn add_object(mesh: &Mesh, key: &ObjectKey, keys: &mut Keys) {
    let name = &key.name;
    if let Some(target) = mesh.any_policy_target(key) {
        add_target(mesh, name, target, keys);
    }
    match key.kind() {
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
            add_attachment(mesh, key, keys);
        }
        Kind::Service => add_routes_to(mesh, name, keys),
        Kind::Gateway => drop(keys.insert(InvalidationKey::GatewayRoutes(name.clone()))),
        Kind::ListenerSet => {
            let set = mesh.listener_sets().get(name);
            let parent = set.map(|entry| entry.object.spec.gateway(name));
            keys.extend(parent.map(InvalidationKey::GatewayRoutes));
        }
        Kind::TrafficPolicy => {
            if let Some(entry) = mesh.traffic_policies().get(name) {
                let target = &entry.object.spec.target_ref;
                let service = target.kind.service(&name.namespace, &target.name);
                add_routes_to(mesh, &service, keys);
            }
        }
        // Their targets are added above.
        Kind::AuthorizationPolicy | Kind::FaultPolicy | Kind::JwtPolicy | Kind::RateLimitPolicy => {
        }
        Kind::ExternalAuthPolicy | Kind::BasicAuthPolicy | Kind::HttpPolicy => {}
        Kind::Secret => {
            for (policy, entry) in mesh.basic_auth_policies() {
                if entry.object.spec.secret(policy) == *name {
                    add_target(mesh, policy, &entry.object.spec.target_ref, keys);
                }
            }
        }
        // `add_changes` handles these.
        Kind::GatewayClass
        | Kind::GatewayParameters
        | Kind::ReferenceGrant
        | Kind::ConfigMap
        | Kind::Namespace => {}
        // The module `peering` handles these.
        Kind::Peering | Kind::ServiceExport | Kind::ServiceImport => {}
        // These affect only endpoints, or else everything.
        Kind::Workload | Kind::ExternalService | Kind::BackendTlsPolicy | Kind::MeshSettings => {}
    }
}

/// Adds the listener of every Gateway, because any of them may refer to a changed Secret, class or
/// the like. Adds its routes if it serves other listeners now, or if `has_new_grants`.
fn add_listeners(meshes: &[&Mesh; 2], has_new_grants: bool, keys: &mut Keys) {
    let gateways = meshes.iter().flat_map(|mesh| mesh.gateways().keys());
    for name in gateways.collect::<BTreeSet<&Name>>() {
        keys.insert(InvalidationKey::Gateway(name.clone()));
        if has_new_grants || served_listeners(meshes[0], name) != served_listeners(meshes[1], name)
        {
            keys.insert(InvalidationKey::GatewayRoutes(name.clone()));
        }
    }
}

fn served_listeners(mesh: &Mesh, gateway: &Name) -> Option<Vec<String>> {
    let resolved = resolve(mesh, gateway)?;
    let ids = resolved.served().map(|listener| listener.id.clone());
    let ids: Vec<String> = ids.collect();
    Some(ids)
}

/// Adds a route that may have been attached or detached, and the routes of its backends' other
/// namespaces, which may guard those backends against it.
fn add_attachment(mesh: &Mesh, route: &ObjectKey, keys: &mut Keys) {
    add_route(mesh, route, keys);
    let backends = mesh.backends_of(route).into_iter();
    let services = backends.map(|(_, _, backend)| backend.service(&route.name));
    let foreign = services.filter(|it| it.namespace != route.name.namespace);
    for service in foreign.collect::<BTreeSet<Name>>() {
        for other in mesh.gateway_routes_to(&service) {
            if other.name.namespace == service.namespace {
                add_route(mesh, other, keys);
            }
        }
    }
}

fn add_route(mesh: &Mesh, route: &ObjectKey, keys: &mut Keys) {
    for gateway in mesh.gateways_of(route) {
        for shard in mesh.shards_of(route) {
            keys.insert(InvalidationKey::GatewayShard(gateway.clone(), shard));
        }
        if route.kind().routes_connections() {
            keys.insert(InvalidationKey::Gateway(gateway));
        }
    }
}

pub(super) fn add_routes_to(mesh: &Mesh, service: &Name, keys: &mut Keys) {
    for route in mesh.gateway_routes_to(service) {
        add_route(mesh, route, keys);
    }
}

fn add_target(mesh: &Mesh, policy: &Name, target: &PolicyTarget, keys: &mut Keys) {
    let target = target_key(policy, target);
    if target.kind() == Kind::Gateway {
        keys.insert(InvalidationKey::Gateway(target.name));
    } else if target.kind().is_route() {
        add_route(mesh, &target, keys);
    }
}

fn is_replica(mesh: &Mesh, workload: &Name) -> bool {
    mesh.instance(workload).is_some_and(|instance| {
        served_gateway(mesh, &workload.namespace, &instance.identity).is_some()
    })
}

/// Adds the targets of the mesh-wide rate limits, which contain the number of replicas.
fn add_shared_limits(mesh: &Mesh, keys: &mut Keys) {
    for (name, entry) in mesh.rate_limit_policies() {
        let spec = &entry.object.spec;
        if spec.scope == RateLimitScope::Mesh
            && let Some(target) = &spec.target_ref
        {
            add_target(mesh, name, target, keys);
        }
    }
}

/// Adds the endpoints of the external services that have a gateway, which are its proxies.
fn add_egress_endpoints(mesh: &Mesh, keys: &mut Keys) {
    for (name, entry) in mesh.external_services() {
        if entry.object.spec.gateway.is_some() {
            keys.insert(InvalidationKey::Endpoints(service_name(name)));
        }
    }
}
