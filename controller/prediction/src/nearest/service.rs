//! Compares a Service with its workloads, and a route's backends with their Services.

use std::collections::BTreeMap;

use super::{Actual, Comparison, nearest, quote_all};
use crate::cause::Cause;
use controller_model::kinds::PortRef;
use controller_model::kinds::route::BackendRejection;
use controller_model::{Mesh, Name, in_namespace};
use controller_review::UndeclaredPort;

/// Returns the ports of a Service that lacks the one that a client calls.
pub(crate) fn missing_port(mesh: &Mesh, service: &Name, port: u16) -> Vec<Comparison> {
    let actual = Actual::new("the client calls port", port);
    let cause = Cause::service(service).at("ports");
    vec![Comparison::new(
        cause,
        &port_numbers(mesh, service),
        &actual,
    )]
}

/// Compares a Service's `targetPort` with the ports of one of its workloads.
pub(crate) fn compare_target_port(service: &Name, port: &UndeclaredPort) -> Comparison {
    let (workload, declared) = (&port.workload, port.declared_ports());
    let actual = Actual::without_value(if declared.is_empty() {
        format!("the workload {workload} declares no port")
    } else {
        format!("the workload {workload} has {}", quote_all(&declared))
    });
    let cause = Cause::service(service).at(&format!("ports[{}].targetPort", port.index));
    Comparison::new(cause, &[port_text(&port.target)], &actual)
}

/// Returns the labels of a Service's selector that the nearest workload lacks.
pub(crate) fn unmatched_selector(mesh: &Mesh, service: &Name) -> Vec<Comparison> {
    let Some(spec) = mesh.service(service) else {
        return Vec::new();
    };
    let cause = Cause::service(service).at("selector");
    let instances = in_namespace(mesh.instances(), &service.namespace).map(|(name, _)| name);
    let workloads = in_namespace(mesh.workloads(), &service.namespace).map(|(name, _)| name);
    let mut candidates = Vec::new();
    for name in instances.chain(workloads) {
        let labels = mesh.merged_labels(name);
        let found = compare_labels(&cause, &spec.selector, name, &labels);
        // If a Service only has no replicas, the workloads of other Services are no near miss.
        let shares_label = found.len() < spec.selector.len();
        if shares_label || mesh.services_of(name).is_empty() {
            candidates.push(found);
        }
    }
    nearest(candidates)
}

/// Returns each wanted label that a workload lacks.
pub(super) fn compare_labels(
    cause: &Cause,
    wanted: &BTreeMap<String, String>,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> Vec<Comparison> {
    let mut found = Vec::new();
    for (key, value) in wanted {
        let actual = match labels.get(key) {
            Some(actual) if actual == value => continue,
            Some(actual) => Actual::new(
                &format!("the nearest workload, {workload}, has"),
                format!("{key}={actual}"),
            ),
            None => {
                Actual::without_value(format!("the nearest workload, {workload}, has no `{key}`"))
            }
        };
        let mut comparison = Comparison::new(cause.clone(), &[format!("{key}={value}")], &actual);
        if actual.value.is_none() {
            comparison.distance = value.len();
        }
        found.push(comparison);
    }
    found
}

/// Returns the backends of a route's rule that cannot be used.
pub(crate) fn unusable_backends(
    mesh: &Mesh,
    rule: &Cause,
    is_at_gateway: bool,
    is_visible: &dyn Fn(&str) -> bool,
) -> Vec<Comparison> {
    let Some((route, number)) = rule.object.as_ref().zip(rule.number) else {
        return Vec::new();
    };
    let (rules, mut found) = (mesh.rules_of(route), Vec::new());
    let backends = rules.get(number).map_or(&[][..], |it| it.backend_refs);
    let has_weight = backends.iter().any(|it| it.weight > 0);
    for (index, backend) in backends.iter().enumerate() {
        let service = backend.service(&route.name);
        let (namespace, object) = (&service.namespace, Cause::service(&service));
        let rejection = if is_at_gateway {
            mesh.gateway_backend_refusal(route, backend)
        } else {
            backend.refused
        };
        let (field, text) = match rejection {
            _ if !has_weight => ("weight", "has `0`; one backend needs a weight".to_owned()),
            _ if backend.weight == 0 => continue,
            Some(BackendRejection::InvalidKind) => ("kind", "is not a supported kind".to_owned()),
            Some(BackendRejection::RefNotPermitted) => (
                "namespace",
                format!(
                    "has `{namespace}`; no ReferenceGrant there allows the route to use {object}"
                ),
            ),
            None if !is_visible(namespace) => continue,
            None if mesh.service(&service).is_none() => (
                "name",
                format!("has `{}`; {object} does not exist", backend.name),
            ),
            None if mesh.service_port(&service, backend.port).is_none() => {
                let ports = quote_all(&port_numbers(mesh, &service));
                (
                    "port",
                    format!("has `{}`; {object} has {ports}", backend.port),
                )
            }
            None => continue,
        };
        let cause = rule.at(&format!("backendRefs[{index}].{field}"));
        found.push(Comparison::described(cause, text));
    }
    found
}

fn port_numbers(mesh: &Mesh, service: &Name) -> Vec<String> {
    let ports = mesh.service(service).into_iter().flat_map(|it| &it.ports);
    ports.map(|it| it.port.to_string()).collect()
}

pub(super) fn port_text(port: &PortRef) -> String {
    match port {
        PortRef::Number(number) => number.to_string(),
        PortRef::Name(name) => name.clone(),
    }
}
