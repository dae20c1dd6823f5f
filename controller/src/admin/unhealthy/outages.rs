//! The Gateways, Services and workloads that should work and do not, each with its cause. Pure.
//!
//! Absent traffic proves nothing, so each is compared with what should run, or has failed calls.

use std::collections::BTreeMap;

use xds_api::maille::v1::{Outage, UnhealthyServicesResponse};

use super::{UnhealthyIndex, unhealthy_port};
use crate::admin::usage::{CallResults, RecentCalls};
use controller_model::gateway::Resolver;
use controller_model::{Kind, Mesh, Name, ServiceEndpoint};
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

fn gateways(mesh: &Mesh, includes: &dyn Fn(&str) -> bool) -> Causes {
    let mut resolver = Resolver::new(mesh);
    let mut causes = Causes::new();
    for name in mesh.gateways().keys().filter(|it| includes(&it.namespace)) {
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
        let is_scaled_to_zero = gateway.parameters.min_replicas() == 0;
        if !is_scaled_to_zero && gateway.listeners.iter().any(|listener| listener.is_served) {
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
    for name in index.services.iter().filter(|it| includes(&it.namespace)) {
        let mut results = windows.iter().filter_map(|calls| calls.results.get(name));
        let has_failures = results.any(|results| results.failed() > 0);
        // On Kubernetes, such a Service may also be starting, or be outside the mesh.
        if has_failures || !mesh.is_k8s_namespace(&name.namespace) {
            let cause = missing_endpoints(mesh, name, has_failures);
            causes.extend(cause.map(|cause| (name.clone(), cause)));
        }
    }
    for (name, results) in windows.iter().flat_map(|calls| &calls.results) {
        if includes(&name.namespace) && !causes.contains_key(name) {
            causes.extend(failing_calls(mesh, name, results).map(|cause| (name.clone(), cause)));
        }
    }
    causes
}

/// Says why a Service lacks a healthy endpoint. Without any endpoint it may be scaled to zero,
/// which matters only if calls fail.
fn missing_endpoints(mesh: &Mesh, service: &Name, has_failures: bool) -> Option<String> {
    let port = unhealthy_port(mesh, service)?;
    let reason = match mesh.endpoints(service, port).first() {
        Some(endpoint) => unhealthy_endpoint(mesh, endpoint),
        None if has_failures => absent_endpoint(mesh, service, port)?,
        None => return None,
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

/// Describes a Service's calls if all of them have failed. A denial may be intended, so denials
/// count only if they have another cause than the policy.
fn failing_calls(mesh: &Mesh, service: &Name, results: &CallResults) -> Option<String> {
    let failed = results.failed();
    if results.succeeded > 0 || (failed == 0 && results.denied == 0) {
        return None;
    }
    let mut ports = mesh.service(service).into_iter().flat_map(|it| &it.ports);
    if let Some(cause) = ports.find_map(|it| undeclared_target_port(mesh, service, it.port)) {
        return Some(format!("no call succeeds: {cause}"));
    }
    if failed < MIN_FAILURES {
        return None;
    }
    let (error, _) = results.errors.iter().max_by_key(|(_, count)| **count)?;
    if error.is_empty() {
        // The load reports of Envoy and gRPC name no error.
        return Some("all recent calls have failed".to_owned());
    }
    Some(format!(
        "all recent calls have failed, mostly with `{error}`"
    ))
}
