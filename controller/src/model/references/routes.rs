//! Whether a route fits to the mesh: its parents, its backends, and the routes beside it.

use super::{Reference, lookup};
use crate::model::{
    Kind, Mesh, Name, ObjectKey,
    attachment::carries,
    kinds::{
        Object, ServiceSpec,
        http_route::{BackendRefusal, ParentRef},
    },
};

/// In which way something of a route does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// There is no such service, or it has no such port.
    Missing,
    /// The port is declared as something that the route is not about.
    Protocol,
    /// A route is attached to the port that excludes this one.
    Conflict,
    /// A backend gets nothing, though it may exist.
    Refused(BackendRefusal),
    /// A rule asks for something that the mesh cannot do.
    Unsupported,
}

/// Something of a route that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteFault {
    /// In which way.
    pub fault: Fault,
    /// The field.
    pub path: String,
    /// What is wrong and what to do.
    pub message: String,
}

/// Everything of a route that does not hold. What may be meant is said of the first service that is missing: whoever writes a route in Kubernetes may name
/// hundreds, and each status asks anew.
pub fn faults(mesh: &Mesh, key: &ObjectKey) -> Vec<RouteFault> {
    let (mut found, mut hints) = (Vec::new(), true);
    for reference in parents(mesh, key) {
        match lookup(mesh, &reference, &mut hints) {
            Ok(service) => {
                found.extend(foreign(key.kind(), &reference, service));
                found.extend(conflict(mesh, key, &reference, service));
            }
            Err((path, message)) => found.push(RouteFault {
                fault: Fault::Missing,
                path,
                message,
            }),
        }
    }
    found.extend(backend_faults(mesh, key, &mut hints));
    let rules = refused_rules(mesh, key).into_iter();
    found.extend(rules.map(|(rule, message)| RouteFault {
        fault: Fault::Unsupported,
        path: format!("spec.rules[{rule}]"),
        message,
    }));
    found
}

fn backend_faults(mesh: &Mesh, key: &ObjectKey, hints: &mut bool) -> Vec<RouteFault> {
    let all = mesh.backends_of(key);
    let refusals = all.iter().map(|(_, _, backend)| backend.refused);
    let looked_up = backends(mesh, key).into_iter().zip(refusals);
    let fault = |(reference, refused): (Reference, Option<BackendRefusal>)| match refused {
        None => match lookup(mesh, &reference, hints) {
            Ok(service) => silent(key.kind(), &reference, service),
            Err((path, message)) => Some(RouteFault {
                fault: Fault::Missing,
                path,
                message,
            }),
        },
        Some(refusal) => Some(RouteFault {
            fault: Fault::Refused(refusal),
            message: why(refusal, &reference),
            path: reference.path,
        }),
    };
    looked_up.filter_map(fault).collect()
}

/// A backend that understands requests alone can do nothing with any other connection.
fn silent(kind: Kind, reference: &Reference, service: &Object<ServiceSpec>) -> Option<RouteFault> {
    let mut ports = reference.ports(service);
    let is_foreign = kind.routes_connections() && ports.all(|port| !carries(port, Kind::TcpRoute));
    is_foreign.then(|| RouteFault {
        fault: Fault::Protocol,
        path: format!("{}.port", reference.path),
        message: format!(
            "Service {} declares this port as HTTP, but the route forwards connections; choose another port, or use an HTTPRoute",
            reference.service
        ),
    })
}

fn why(refusal: BackendRefusal, reference: &Reference) -> String {
    match refusal {
        BackendRefusal::InvalidKind => {
            "a backend must be a Service in the core API group".to_owned()
        }
        BackendRefusal::RefNotPermitted => format!(
            "no ReferenceGrant in the namespace `{}` allows this route to send other clients' requests to Service {}; create one there, or use a backend in the route's namespace",
            reference.service.namespace, reference.service
        ),
    }
}

/// The rules of a route that the mesh cannot do, by number, and why.
pub fn refused_rules(mesh: &Mesh, key: &ObjectKey) -> Vec<(usize, String)> {
    let rules = mesh.rules_of(key).into_iter().enumerate();
    let refused = rules.filter_map(|(number, rule)| Some((number, rule.refused?.to_owned())));
    refused.collect()
}

/// What a port would have to be declared as, for people.
const fn wanted(kind: Kind) -> (&'static str, &'static str, &'static str) {
    match kind {
        Kind::TcpRoute => ("opaque", "connection", "tcp or tls"),
        Kind::TlsRoute => ("TLS", "connection", "tls"),
        _ => ("HTTP", "request", "http, http2 or grpc"),
    }
}

/// A route to a port that carries something else would never be tried.
fn foreign(kind: Kind, reference: &Reference, service: &Object<ServiceSpec>) -> Option<RouteFault> {
    let mut ports = reference.ports(service);
    let is_foreign = ports.all(|port| !carries(port, kind));
    let (port, what, protocols) = wanted(kind);
    is_foreign.then(|| RouteFault {
        fault: Fault::Protocol,
        path: reference.path.clone(),
        message: format!(
            "Service {} declares no {port} port here, so no {what} would reach this route; set its appProtocol to {protocols}",
            reference.service
        ),
    })
}

/// What is sent to a port goes by one kind of route of a namespace, and connections by one `TCPRoute`. People may not write others beside it; of
/// Kubernetes' the others do not hold.
fn conflict(
    mesh: &Mesh,
    key: &ObjectKey,
    reference: &Reference,
    service: &Object<ServiceSpec>,
) -> Option<RouteFault> {
    let is_rival = |other: &&ObjectKey| {
        let excludes = other.kind() != key.kind() || key.kind() == Kind::TcpRoute;
        excludes && *other != key && other.name.namespace == key.name.namespace
    };
    let shares = |other: &&ObjectKey| {
        let mut ports = reference.ports(service);
        ports
            .any(|port| carries(port, key.kind()) && mesh.concerns(other, &reference.service, port))
    };
    let rivals = mesh.attached(&reference.service).filter(is_rival);
    let other = rivals.into_iter().find(shares)?;
    let what = match reference.port {
        Some(port) => format!("port {port} of Service {}", reference.service),
        None => format!("Service {}", reference.service),
    };
    Some(RouteFault {
        fault: Fault::Conflict,
        path: reference.path.clone(),
        message: format!(
            "{other} is already attached to {what}, and a port can have only HTTPRoutes, only GRPCRoutes, only TLSRoutes or one TCPRoute; choose other ports, or delete that route first"
        ),
    })
}

/// Where a parent of a route stands in it.
pub fn parent_path(index: usize) -> String {
    format!("spec.parentRefs[{index}]")
}

fn parents(mesh: &Mesh, route: &ObjectKey) -> Vec<Reference> {
    let reference = |(index, parent): (usize, &ParentRef)| {
        let service = parent.service(&route.name);
        Reference {
            port: named_port(mesh, &service, parent).or(parent.port),
            path: parent_path(index),
            service,
        }
    };
    let parents = mesh.parents_of(route).iter().enumerate();
    parents.map(reference).collect()
}

/// The port that a parent names by its name, which a number beside it must fit; 0 where there is none.
fn named_port(mesh: &Mesh, service: &Name, parent: &ParentRef) -> Option<u16> {
    parent.section_name.as_ref()?;
    let entry = mesh.services.get(service)?;
    let mut ports = entry.object.spec.ports.iter();
    let found = ports.find(|port| parent.concerns(port));
    Some(found.map_or(0, |port| port.port))
}

fn backends(mesh: &Mesh, route: &ObjectKey) -> Vec<Reference> {
    let backends = mesh.backends_of(route).into_iter();
    backends
        .map(|(rule, place, backend)| Reference {
            service: backend.service(&route.name),
            port: Some(backend.port),
            path: format!("spec.rules[{rule}].{place}"),
        })
        .collect()
}

/// Everything that a route refers to.
pub(super) fn references(mesh: &Mesh, route: &ObjectKey) -> Vec<Reference> {
    let mut all = parents(mesh, route);
    all.extend(backends(mesh, route));
    all
}
