//! The protocols of a workload's ports, as its own sidecar treats them.
//!
//! Only the workload and objects in its namespace can declare a protocol. A client therefore cannot
//! turn off the server's HTTP checks.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1::Protocol;
use xds_api::maille::v1::authorization_rule::Action;

use super::protocols;
use crate::translate::authz::rbac::has_http_conditions;
use crate::translate::authz::rules::WorkloadRules;
use crate::translate::rate_limits::WorkloadLimits;
use crate::translate::upstream::protocol::{may_be_opaque, protocol};
use controller_model::kinds::ServicePort;
use controller_model::{Kind, Mesh, Name, ObjectKey, in_namespace};

/// Returns the protocol of every known port of a workload.
///
/// The workload's own declaration comes first. Otherwise a port is HTTP or opaque if all Services
/// that declare it agree. An opaque port is still inspected if an authorization rule needs to see
/// its requests.
pub(crate) fn port_protocols(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> BTreeMap<u16, Protocol> {
    let ports = service_ports(mesh, workload, labels);
    let (mut http, mut opaque) = (BTreeSet::new(), BTreeSet::new());
    for (_, port, target) in &ports {
        match protocol(port.app_protocol) {
            Protocol::Detect => continue,
            declared if may_be_opaque(declared) => opaque.insert(*target),
            _ => http.insert(*target),
        };
    }
    let mut by_port = protocols(mesh.instance(workload), mesh.workload(workload));
    let mut declare = |port: u16, declared: Protocol| {
        let protocol = by_port.entry(port).or_insert(declared);
        if *protocol == Protocol::Detect {
            *protocol = declared;
        }
    };
    for port in http.difference(&opaque) {
        declare(*port, Protocol::Http);
    }
    let routed = l4_routed_ports(mesh, &workload.namespace);
    let rules = WorkloadRules::new(mesh, workload, labels);
    let limits = LazyCell::new(|| WorkloadLimits::new(mesh, workload));
    // A route must not hide the requests of a port from its rate limits and authorizers.
    let is_inspected =
        |port| limits.for_port(port).next().is_some() || !rules.auth.for_port(port).is_empty();
    for (service, port, target) in ports {
        if routed.contains(&(service.clone(), port.port)) && !is_inspected(target) {
            opaque.insert(target);
        }
    }
    for port in opaque.difference(&http) {
        if !has_http_rules(&rules, *port) {
            declare(*port, Protocol::Tcp);
        }
    }
    by_port
}

/// Returns the ports of a workload to which an exported Service of its namespace leads.
pub(crate) fn exported_ports(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> BTreeSet<u16> {
    if mesh.service_exports().is_empty() {
        return BTreeSet::new();
    }
    let is_exported = |service: &Name| {
        service.namespace == workload.namespace && mesh.exported_spec(service).is_some()
    };
    let ports = service_ports(mesh, workload, labels).into_iter();
    let exported = ports.filter(|(service, ..)| is_exported(service));
    exported.map(|(.., target)| target).collect()
}

/// Returns the Service ports that lead to a workload, each with the workload's port.
fn service_ports<'a>(
    mesh: &'a Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> Vec<(&'a Name, &'a ServicePort, u16)> {
    let mut found = Vec::new();
    for service in mesh.services_selecting(&workload.namespace, labels) {
        for port in ports_of(mesh, service) {
            found.extend(
                mesh.target_port(workload, port)
                    .map(|target| (service, port, target)),
            );
        }
    }
    let listed = mesh.slice_ports(workload).into_iter();
    found.extend(listed.map(|slice| (slice.service, slice.port, slice.target)));
    found
}

fn ports_of<'a>(mesh: &'a Mesh, service: &Name) -> &'a [ServicePort] {
    mesh.service(service).map_or(&[], |spec| &spec.ports)
}

/// Returns the parent and backend ports of a namespace's TCPRoutes and TLSRoutes. Consumer routes
/// and routes that are not in effect do not count.
fn l4_routed_ports(mesh: &Mesh, namespace: &str) -> BTreeSet<(Name, u16)> {
    let is_local = |name: &&Name| name.namespace == namespace;
    let tcp = in_namespace(mesh.tcp_routes(), namespace).map(|(name, _)| (Kind::TcpRoute, name));
    let tls = in_namespace(mesh.tls_routes(), namespace).map(|(name, _)| (Kind::TlsRoute, name));
    let mut routed = BTreeSet::new();
    for (kind, name) in tcp.chain(tls) {
        let route = ObjectKey::new(kind, name.clone());
        let mut parents = Vec::new();
        for service in mesh.services_routed_by(&route).iter().filter(is_local) {
            for port in ports_of(mesh, service) {
                let effective = mesh.routes_at(service, port.port, namespace);
                if effective.contains(&&route) {
                    parents.push((service.clone(), port.port));
                }
            }
        }
        if !parents.is_empty() {
            let backends = mesh.backends_of(&route).into_iter();
            let backends = backends.filter(|(_, _, backend)| backend.refused.is_none());
            routed.extend(backends.map(|(_, _, backend)| (backend.service(name), backend.port)));
        }
        routed.extend(parents);
    }
    routed
}

/// Returns whether an enforced rule of a port has conditions on requests.
fn has_http_rules(rules: &WorkloadRules<'_>, port: u16) -> bool {
    let mut rules = rules.for_port(port).into_iter();
    rules.any(|rule| {
        matches!(rule.action(), Action::Allow | Action::Deny) && has_http_conditions(&rule)
    })
}
