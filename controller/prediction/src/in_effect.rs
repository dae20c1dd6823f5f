//! The routes and policies that apply to a Service or a Gateway.

use std::collections::{BTreeMap, BTreeSet};

use proxy_rules::snapshot::{Forward, InboundPort, RateLimitPolicy, RouteAction};
use xds_api::maille::v1::{AppliedObject, InEffectResponse};

use crate::cause::Cause;
use crate::configs::{Configs, View};
use controller_model::gateway::resolve;
use controller_model::{Kind, Mesh, Name, ObjectKey};
use controller_xds::allow_policies;

/// The kinds of policy that a gateway enforces.
const GATEWAY_KINDS: [Kind; 7] = [
    Kind::AuthorizationPolicy,
    Kind::JwtPolicy,
    Kind::ExternalAuthPolicy,
    Kind::BasicAuthPolicy,
    Kind::RateLimitPolicy,
    Kind::HttpPolicy,
    Kind::FaultPolicy,
];

/// Objects, each with the parts of the traffic to which it applies.
#[derive(Default)]
struct Scopes(BTreeMap<ObjectKey, BTreeSet<String>>);

impl Scopes {
    fn add(&mut self, cause: Cause, scope: &str) {
        if let Some(key) = cause.object {
            self.0.entry(key).or_default().insert(scope.to_owned());
        }
    }
}

/// Lists what applies to a Service or a Gateway, in the visible namespaces.
pub fn in_effect(
    mesh: &Mesh,
    key: &ObjectKey,
    is_visible: &dyn Fn(&str) -> bool,
) -> InEffectResponse {
    let mut found = Scopes::default();
    match key.kind() {
        Kind::Service => add_service(mesh, &key.name, &mut found),
        Kind::Gateway => add_gateway(mesh, key, &mut found),
        _ => {}
    }
    let mut response = InEffectResponse::default();
    for (key, scopes) in found
        .0
        .into_iter()
        .filter(|(key, _)| is_visible(&key.name.namespace))
    {
        let list = if key.kind().is_route() {
            &mut response.routes
        } else {
            &mut response.policies
        };
        list.push(AppliedObject {
            object: key.to_string(),
            scope: Vec::from_iter(scopes).join("; "),
        });
    }
    response
}

fn add_service(mesh: &Mesh, service: &Name, found: &mut Scopes) {
    let (mut configs, view) = (Configs::new(mesh), View::default());
    let namespaces: BTreeSet<&str> = mesh
        .attached_routes(service)
        .map(|it| &*it.name.namespace)
        .collect();
    for port in mesh
        .service(service)
        .iter()
        .flat_map(|it| &it.ports)
        .map(|it| it.port)
    {
        let scope = format!("port {port}");
        for namespace in namespaces.iter().copied().chain([&*service.namespace]) {
            let is_producer = namespace == service.namespace;
            let scope = if is_producer {
                scope.clone()
            } else {
                format!("{scope}, for clients in {namespace}")
            };
            for route in mesh.routes_at(service, port, namespace) {
                found.add(Cause::new(route.kind(), &route.name), &scope);
            }
            let routes = configs.routes(view, &format!("{service}:{port}"), namespace);
            for route in routes.iter().flat_map(|it| &it.routes) {
                if let RouteAction::Forward(Forward {
                    faults: Some(faults),
                    ..
                }) = &route.action
                {
                    found.add(Cause::named(Kind::FaultPolicy, &faults.policy), &scope);
                }
            }
        }
        if let Some((name, _)) = mesh.traffic_policy(service, port) {
            found.add(Cause::new(Kind::TrafficPolicy, name), &scope);
        }
        if let Some(policy) = mesh.service_tls_policy(service, port) {
            let name = Name::new(&*policy.metadata.namespace, &*policy.metadata.name);
            let clients = match mesh.sidecar_tls_policy(service, port) {
                Some(_) => "gateways and unmeshed endpoints",
                None => "gateways",
            };
            found.add(
                Cause::new(Kind::BackendTlsPolicy, &name),
                &format!("{scope}, for {clients}"),
            );
        }
        add_servers(&mut configs, (service, port), found);
    }
    for route in mesh.gateway_routes_to(service) {
        for gateway in mesh.gateways_of(route) {
            found.add(
                Cause::new(route.kind(), &route.name),
                &format!("from the Gateway {gateway}"),
            );
        }
    }
    for route in mesh.routes_to(service) {
        if route.name.namespace != service.namespace {
            continue;
        }
        for parent in mesh.services_routed_by(route) {
            if parent != *service {
                found.add(
                    Cause::new(route.kind(), &route.name),
                    &format!("from the Service {parent}"),
                );
            }
        }
    }
}

/// Adds the policies in the configuration of a port's endpoints.
fn add_servers(configs: &mut Configs<'_>, (service, port): (&Name, u16), found: &mut Scopes) {
    let mesh = configs.base;
    let endpoints = mesh.endpoints(service, port);
    let mut counts = BTreeMap::<ObjectKey, usize>::new();
    for endpoint in &endpoints {
        let workload = mesh.endpoint_workload(&endpoint.name);
        let inbound = configs.inbound(View::default(), workload);
        let Some(inbound) = inbound.filter(|_| endpoint.mesh != controller_model::MeshMode::None)
        else {
            continue;
        };
        let limits = inbound
            .rate_limits
            .iter()
            .filter(|it| it.covers(endpoint.port));
        let mut keys = policies_of(mesh, inbound.port(endpoint.port), limits.map(|it| &**it));
        let closing = allow_policies(mesh, workload, Some(endpoint.port));
        keys.extend(
            closing
                .iter()
                .filter_map(|it| Cause::named(Kind::AuthorizationPolicy, it).object),
        );
        let strict = mesh.mtls_policy(workload, Some(endpoint.port));
        keys.extend(strict.map(|it| ObjectKey::new(Kind::AuthorizationPolicy, it.clone())));
        for key in keys {
            *counts.entry(key).or_default() += 1;
        }
    }
    for (key, count) in counts {
        let scope = format!("port {port}, on {count} of {} endpoints", endpoints.len());
        found.add(Cause::new(key.kind(), &key.name), &scope);
    }
}

fn policies_of<'a>(
    mesh: &Mesh,
    port: &InboundPort,
    limits: impl Iterator<Item = &'a RateLimitPolicy>,
) -> BTreeSet<ObjectKey> {
    let rules = port.rules.iter().map(|it| Cause::policy(mesh, it));
    let checks = port.auth_checks.iter().map(|it| Cause::check(mesh, it));
    let limits = limits.map(|it| Cause::named(Kind::RateLimitPolicy, &it.name));
    rules
        .chain(checks)
        .chain(limits)
        .filter_map(|it| it.object)
        .collect()
}

fn add_gateway(mesh: &Mesh, key: &ObjectKey, found: &mut Scopes) {
    let Some(gateway) = resolve(mesh, &key.name) else {
        return;
    };
    let mut targets: BTreeSet<ObjectKey> = gateway.parents().cloned().collect();
    for route in gateway
        .parents()
        .flat_map(|parent| mesh.routes_of_parent(parent))
    {
        for listener in gateway
            .listeners_for(mesh, route)
            .iter()
            .filter(|it| it.is_served)
        {
            targets.insert(route.clone());
            found.add(
                Cause::new(route.kind(), &route.name),
                &format!("listener {}", listener.name),
            );
        }
    }
    for object in &targets {
        for policy in mesh.policies_targeting(object) {
            if GATEWAY_KINDS.contains(&policy.kind())
                && let Some(target) = mesh.any_policy_target(policy)
                && mesh.conflicted_condition(policy).is_none()
            {
                let scope = match &target.section_name {
                    Some(section) => format!("{object}, section {section}"),
                    None => object.to_string(),
                };
                found.add(Cause::new(policy.kind(), &policy.name), &scope);
            }
        }
    }
}
