//! The Gateways, Services and workloads that should work and do not, each with its cause. Pure.
//!
//! Absent traffic proves nothing, so each is compared with what should run, or has failed calls.

use std::collections::BTreeMap;

use xds_api::maille::v1::{Outage, UnhealthyServicesResponse};

use super::{UnhealthyIndex, unhealthy_ports};
use crate::admin::usage::{CallResults, RecentCalls};
use controller_model::gateway::Resolver;
use controller_model::{Kind, Mesh, Name, ObjectKey, ServiceEndpoint};
use controller_review::undeclared_target_port;
use controller_xds::gateway_replicas;

/// The outages of each kind in one response. An operator reads only the first few.
pub(super) const MAX_LISTED: usize = 100;
/// Fewer failures say little about a Service.
const MIN_FAILURES: u64 = 5;

type Causes = BTreeMap<Name, String>;

/// Lists the outages in the namespaces that `includes` accepts.
pub(super) fn list(
    index: &UnhealthyIndex,
    includes: &dyn Fn(&str) -> bool,
    windows: &[RecentCalls],
) -> UnhealthyServicesResponse {
    let services = services(index, includes, windows);
    let mut response = UnhealthyServicesResponse {
        count: services.len() as u64,
        services: Vec::from_iter(services.keys().take(MAX_LISTED).map(Name::to_string)),
        outages: Vec::new(),
    };
    for (kind, causes) in [
        (Kind::Gateway, gateways(&index.mesh, includes)),
        (Kind::Service, services),
        (Kind::Workload, silent_hosts(&index.mesh, includes)),
    ] {
        for (name, cause) in causes.into_iter().take(MAX_LISTED) {
            response.outages.push(Outage {
                kind: kind.name().to_owned(),
                namespace: name.namespace,
                name: name.name,
                cause,
            });
        }
    }
    response
}

/// Also lists the Gateways of other namespaces that serve a route of an included one.
fn gateways(mesh: &Mesh, includes: &dyn Fn(&str) -> bool) -> Causes {
    let mut resolver = Resolver::new(mesh);
    let mut causes = Causes::new();
    for name in mesh.gateways().keys() {
        let running = gateway_replicas(mesh, name).filter(|proxy| proxy.silence.is_none());
        let mut running = running.peekable();
        let cause = match running.peek() {
            Some(_) => "none of its proxies is ready",
            None => "no proxy runs it",
        };
        if running.any(|proxy| proxy.is_healthy()) {
            continue;
        }
        // Another class has other proxies, and a Gateway without a listener has its own finding.
        let Some(gateway) = resolver.gateway(name) else {
            continue;
        };
        let mut routes = mesh.routes_of_parent(&ObjectKey::new(Kind::Gateway, name.clone()));
        routes.retain(|route| includes(&route.name.namespace));
        let is_missed = gateway.listeners.iter().any(|listener| {
            let has_included_route = || routes.iter().any(|it| listener.has_route(mesh, it));
            listener.is_served && (includes(&name.namespace) || has_included_route())
        });
        if is_missed && gateway.parameters.min_replicas() > 0 {
            causes.insert(name.clone(), cause.to_owned());
        }
    }
    causes
}

fn silent_hosts(mesh: &Mesh, includes: &dyn Fn(&str) -> bool) -> Causes {
    let mut causes = Causes::new();
    for (name, entry) in mesh.instances() {
        if entry.instance.silence.is_some()
            && includes(&name.namespace)
            && !mesh.maintenance().contains_key(name)
        {
            let cause = "it is silent: its proxy has stopped renewing its lease";
            causes.insert(name.clone(), cause.to_owned());
        }
    }
    causes
}

fn services(
    index: &UnhealthyIndex,
    includes: &dyn Fn(&str) -> bool,
    windows: &[RecentCalls],
) -> Causes {
    let mesh = &index.mesh;
    let mut causes = Causes::new();
    // The ports that are called come first, because another port's fault explains no failure.
    for ((name, port), results) in windows.iter().flat_map(|calls| &calls.results) {
        if !includes(&name.namespace) || causes.contains_key(name) {
            continue;
        }
        let lacks_endpoints = index.services.contains(name)
            && results.failed() > 0
            && unhealthy_ports(mesh, name).contains(port);
        let cause = if lacks_endpoints {
            missing_endpoints(mesh, name, *port)
        } else {
            failing_calls(mesh, name, *port, results)
        };
        causes.extend(cause.map(|cause| (name.clone(), cause)));
    }
    for name in index.faulty.iter().filter(|it| includes(&it.namespace)) {
        // On Kubernetes, such a Service may also be starting, or be outside the mesh.
        if !causes.contains_key(name) && !mesh.is_k8s_namespace(&name.namespace) {
            causes.extend(idle_fault(mesh, name).map(|cause| (name.clone(), cause)));
        }
    }
    causes
}

/// Describes a fault that needs no failed call as evidence: endpoints that are all unhealthy, or
/// workloads that have none of the Service's ports. Any other Service may be scaled to zero.
pub(super) fn idle_fault(mesh: &Mesh, service: &Name) -> Option<String> {
    let unhealthy = unhealthy_ports(mesh, service);
    let has_no_healthy_port = unhealthy.len() == mesh.service(service)?.ports.len();
    let port = unhealthy.into_iter().find(|port| {
        !mesh.endpoints(service, *port).is_empty()
            || (has_no_healthy_port && undeclared_target_port(mesh, service, *port).is_some())
    })?;
    missing_endpoints(mesh, service, port)
}

/// Says why a Service port lacks a healthy endpoint.
fn missing_endpoints(mesh: &Mesh, service: &Name, port: u16) -> Option<String> {
    let reason = match mesh.endpoints(service, port).first() {
        Some(endpoint) => unhealthy_endpoint(mesh, endpoint),
        None => absent_endpoint(mesh, service, port)?,
    };
    Some(format!("port {port} has no healthy endpoint: {reason}"))
}

fn unhealthy_endpoint(mesh: &Mesh, endpoint: &ServiceEndpoint) -> String {
    let name = &endpoint.name;
    let instance = mesh.instance(name);
    if instance.is_some_and(|it| it.silence.is_some()) {
        return format!("{name} is silent");
    }
    match instance.and_then(|it| it.port(endpoint.port)) {
        Some(port) if !port.last_failure.is_empty() => {
            format!("{name} fails its health check: {}", port.last_failure)
        }
        _ => format!("{name} is not ready"),
    }
}

/// Says why the first workload that a Service selects is none of its endpoints.
fn absent_endpoint(mesh: &Mesh, service: &Name, port: u16) -> Option<String> {
    if let Some(undeclared) = undeclared_target_port(mesh, service, port) {
        return Some(undeclared.to_string());
    }
    let selector = &mesh.service(service)?.selector;
    let Some(name) = mesh.select(&service.namespace, selector).into_iter().next() else {
        return Some("it selects no workload".to_owned());
    };
    let reason = match mesh.instance(&name) {
        _ if mesh.maintenance().contains_key(&name) => "is in maintenance",
        None => "is not running",
        Some(instance) if mesh.revocations().contains_key(&instance.identity) => "is revoked",
        Some(instance) if instance.silence.is_some() => "is silent",
        Some(_) => "is not an endpoint",
    };
    Some(format!("{name} {reason}"))
}

/// Describes the calls of a Service port if all of them have failed. A denial may be intended, so
/// denials count only if they have another cause than the policy.
fn failing_calls(mesh: &Mesh, service: &Name, port: u16, results: &CallResults) -> Option<String> {
    let failed = results.failed();
    // The clients of a streaming Service complete few calls, except those that fail.
    if results.succeeded > 0 || failed.saturating_add(results.denied) <= results.open {
        return None;
    }
    if let Some(cause) = undeclared_target_port(mesh, service, port)
        && (failed > 0 || cause.explains_denial(mesh))
    {
        return Some(format!("no call succeeds: {cause}"));
    }
    if failed < MIN_FAILURES {
        return None;
    }
    let (error, _) = results.errors.iter().max_by_key(|(_, count)| **count)?;
    let cause = format!("all recent calls to port {port} have failed");
    if error.is_empty() {
        // The load reports of Envoy and gRPC name no error.
        return Some(cause);
    }
    Some(format!("{cause}, mostly with `{error}`"))
}
