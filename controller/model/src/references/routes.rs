//! Validation of a route against the mesh: its parents, its backends and conflicting routes.

use super::{ServiceReference, lookup};
use crate::peering::imported_name;
use crate::{
    Kind, Mesh, Name, ObjectKey,
    attachment::supports_route_kind,
    gateway::Resolver,
    kinds::{
        ServiceSpec,
        route::{BackendRef, BackendRejection, ParentRef},
    },
};

/// The kind of a route error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteErrorKind {
    /// The Service or port does not exist.
    Missing,
    /// The import or its port does not exist. That depends on other meshes, so it blocks no write.
    MissingImport,
    /// The port's protocol does not suit the route.
    Protocol,
    /// Another route on the port excludes this one.
    Conflict,
    /// A backend receives no traffic, although it may exist.
    BackendRejected(BackendRejection),
    /// A rule uses an unsupported feature.
    Unsupported,
    /// The route attaches to no listener of a Gateway or a ListenerSet.
    Unattached,
}

impl RouteErrorKind {
    /// Returns the reason of `ResolvedRefs` for this error in a backend.
    pub(super) const fn backend_reason(self) -> &'static str {
        match self {
            Self::BackendRejected(BackendRejection::InvalidKind) => "InvalidKind",
            Self::BackendRejected(BackendRejection::RefNotPermitted) => "RefNotPermitted",
            Self::Protocol => "UnsupportedProtocol",
            _ => "BackendNotFound",
        }
    }
}

/// An error in a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteError {
    pub kind: RouteErrorKind,
    /// The field path.
    pub path: String,
    /// The problem and how to fix it.
    pub message: String,
}

/// Returns all errors of a route.
pub fn route_errors(gateways: &mut Resolver<'_>, key: &ObjectKey) -> Vec<RouteError> {
    let mesh = gateways.mesh();
    let mut found = service_errors(mesh, key);
    for error in gateway_errors(gateways, key) {
        if !found.iter().any(|known| known.path == error.path) {
            found.push(error);
        }
    }
    let rules = rejected_rules(mesh, key).into_iter();
    found.extend(rules.map(|(rule, message)| RouteError {
        kind: RouteErrorKind::Unsupported,
        path: format!("spec.rules[{rule}]"),
        message,
    }));
    found
}

/// Returns the errors of a route on its Gateways, each with Gateway API's reason in its message.
fn gateway_errors(gateways: &mut Resolver<'_>, key: &ObjectKey) -> Vec<RouteError> {
    let (mesh, mut found, mut is_ours) = (gateways.mesh(), Vec::new(), false);
    for (index, parent) in mesh.parents_of(key).iter().enumerate() {
        let Some(owner) = parent.gateway(&key.name) else {
            continue;
        };
        // The parent may be one that only another controller knows.
        let Some(gateway) = gateways.gateway_of(&owner) else {
            continue;
        };
        is_ours = true;
        let failure = gateway.attachment_failure(mesh, key, parent);
        let message = failure.map(|failure| format!("{}: {}", failure.reason, failure.message));
        found.extend(message.map(|message| RouteError {
            kind: RouteErrorKind::Unattached,
            path: parent_path(index),
            message,
        }));
    }
    if is_ours {
        let backends = gateway_backend_errors(mesh, key).into_iter();
        found.extend(backends.map(|error| RouteError {
            message: format!("{}: {}", error.kind.backend_reason(), error.message),
            ..error
        }));
    }
    found
}

/// Returns the errors of a route's backends on Gateways.
pub(super) fn gateway_backend_errors(mesh: &Mesh, key: &ObjectKey) -> Vec<RouteError> {
    backend_errors(mesh, key, &mut true, |backend| {
        mesh.gateway_backend_refusal(key, backend)
    })
}

/// Returns the errors of a route on its Services. Only the first missing Service gets a suggestion,
/// because a Kubernetes route may name hundreds and every status update repeats the search.
pub(super) fn service_errors(mesh: &Mesh, key: &ObjectKey) -> Vec<RouteError> {
    let (mut found, mut suggest) = (Vec::new(), true);
    for reference in parents(mesh, key) {
        match lookup(mesh, &reference, &mut suggest) {
            Ok(service) => {
                found.extend(parent_protocol_error(key.kind(), &reference, service));
                found.extend(conflict(mesh, key, &reference, service));
            }
            Err((path, message)) => found.push(RouteError {
                kind: RouteErrorKind::Missing,
                path,
                message,
            }),
        }
    }
    if mesh.has_service_parent(key) {
        found.extend(backend_errors(mesh, key, &mut suggest, |it| it.refused));
    }
    found
}

fn backend_errors(
    mesh: &Mesh,
    key: &ObjectKey,
    suggest: &mut bool,
    refusal: impl Fn(&BackendRef) -> Option<BackendRejection>,
) -> Vec<RouteError> {
    let positioned = mesh.backends_of(key);
    let rejections = positioned.iter().map(|(_, _, backend)| refusal(backend));
    let looked_up = backends(mesh, key).into_iter().zip(rejections);
    let to_error =
        |(reference, rejected): (ServiceReference, Option<BackendRejection>)| match rejected {
            None => match lookup(mesh, &reference, suggest) {
                Ok(service) => backend_protocol_error(key.kind(), &reference, service),
                Err((path, message)) => Some(RouteError {
                    kind: match imported_name(&reference.service) {
                        Some(_) => RouteErrorKind::MissingImport,
                        None => RouteErrorKind::Missing,
                    },
                    path,
                    message,
                }),
            },
            Some(rejection) => Some(RouteError {
                kind: RouteErrorKind::BackendRejected(rejection),
                message: rejection_message(rejection, &reference),
                path: reference.path,
            }),
        };
    looked_up.filter_map(to_error).collect()
}

/// Reports an L4 route to a backend port that accepts only HTTP.
fn backend_protocol_error(
    kind: Kind,
    reference: &ServiceReference,
    service: &ServiceSpec,
) -> Option<RouteError> {
    let mut ports = reference.ports(service);
    let is_mismatch =
        kind.routes_connections() && ports.all(|port| !supports_route_kind(port, Kind::TcpRoute));
    is_mismatch.then(|| RouteError {
        kind: RouteErrorKind::Protocol,
        path: format!("{}.port", reference.path),
        message: format!(
            "Service {} declares this port as HTTP, but the route forwards connections; choose another port, or use an HTTPRoute",
            reference.service
        ),
    })
}

fn rejection_message(rejection: BackendRejection, reference: &ServiceReference) -> String {
    match rejection {
        BackendRejection::InvalidKind => {
            "a backend must be a Service in the core API group".to_owned()
        }
        BackendRejection::RefNotPermitted => format!(
            "no ReferenceGrant in the namespace `{}` allows this route to send other clients' requests to Service {}; create one there, or use a backend in the route's namespace",
            reference.service.namespace, reference.service
        ),
    }
}

/// Returns the index and reason of each unsupported rule.
pub(crate) fn rejected_rules(mesh: &Mesh, key: &ObjectKey) -> Vec<(usize, String)> {
    let rules = mesh.rules_of(key).into_iter().enumerate();
    let rejected = rules.filter_map(|(index, rule)| Some((index, rule.refused?.to_owned())));
    rejected.collect()
}

/// Returns the words that describe a route kind's required protocol in error messages.
const fn protocol_hint(kind: Kind) -> (&'static str, &'static str, &'static str) {
    match kind {
        Kind::TcpRoute => ("opaque", "connection", "tcp or tls"),
        Kind::TlsRoute => ("TLS", "connection", "tls"),
        _ => ("HTTP", "request", "http, http2 or grpc"),
    }
}

/// Reports a parent port with another protocol, on which the route would never match.
fn parent_protocol_error(
    kind: Kind,
    reference: &ServiceReference,
    service: &ServiceSpec,
) -> Option<RouteError> {
    let mut ports = reference.ports(service);
    let is_mismatch = ports.all(|port| !supports_route_kind(port, kind));
    let (port, what, protocols) = protocol_hint(kind);
    is_mismatch.then(|| RouteError {
        kind: RouteErrorKind::Protocol,
        path: reference.path.clone(),
        message: format!(
            "Service {} declares no {port} port here, so no {what} would reach this route; set its appProtocol to {protocols}",
            reference.service
        ),
    })
}

/// Reports a conflict. Per namespace, a port takes one kind of route, and only one `TCPRoute`.
/// `maille apply` rejects conflicting routes; those from Kubernetes have no effect.
fn conflict(
    mesh: &Mesh,
    key: &ObjectKey,
    reference: &ServiceReference,
    service: &ServiceSpec,
) -> Option<RouteError> {
    let is_exclusive = |other: &&ObjectKey| {
        let excludes = other.kind() != key.kind() || key.kind() == Kind::TcpRoute;
        excludes && *other != key && other.name.namespace == key.name.namespace
    };
    let shares_port = |other: &&ObjectKey| {
        let mut ports = reference.ports(service);
        ports.any(|port| {
            supports_route_kind(port, key.kind())
                && mesh.is_attached_to(other, &reference.service, port)
        })
    };
    let candidates = mesh.attached_routes(&reference.service);
    let other = candidates.filter(is_exclusive).find(shares_port)?;
    let what = match reference.port {
        Some(port) => format!("port {port} of Service {}", reference.service),
        None => format!("Service {}", reference.service),
    };
    Some(RouteError {
        kind: RouteErrorKind::Conflict,
        path: reference.path.clone(),
        message: format!(
            "{other} is already attached to {what}, and a port can have only HTTPRoutes, only GRPCRoutes, only TLSRoutes or one TCPRoute; choose other ports, or delete that route first"
        ),
    })
}

/// Returns the field path of a route's parent.
pub(crate) fn parent_path(index: usize) -> String {
    format!("spec.parentRefs[{index}]")
}

fn parents(mesh: &Mesh, route: &ObjectKey) -> Vec<ServiceReference> {
    let reference = |(index, parent): (usize, &ParentRef)| {
        let service = parent.service(&route.name)?;
        Some(ServiceReference {
            port: named_port(mesh, &service, parent).or(parent.port),
            path: parent_path(index),
            service,
        })
    };
    let parents = mesh.parents_of(route).iter().enumerate();
    parents.filter_map(reference).collect()
}

/// Resolves a parent's `sectionName`, which must agree with its `port`. Returns 0 if no port
/// matches.
fn named_port(mesh: &Mesh, service: &Name, parent: &ParentRef) -> Option<u16> {
    parent.section_name.as_ref()?;
    let mut ports = mesh.service(service)?.ports.iter();
    let found = ports.find(|port| parent.matches_port(port));
    Some(found.map_or(0, |port| port.port))
}

fn backends(mesh: &Mesh, route: &ObjectKey) -> Vec<ServiceReference> {
    let backends = mesh.backends_of(route).into_iter();
    backends
        .map(|(rule, position, backend)| ServiceReference {
            service: backend.service(&route.name),
            port: Some(backend.port),
            path: format!("spec.rules[{rule}].{position}"),
        })
        .collect()
}

/// Returns all references of a route.
pub(super) fn references(mesh: &Mesh, route: &ObjectKey) -> Vec<ServiceReference> {
    let mut found = parents(mesh, route);
    found.extend(backends(mesh, route));
    found
}
