//! Gateway API status conditions of a route, per parent.

use super::routes::{
    RouteError, RouteErrorKind, gateway_backend_errors, parent_path, rejected_rules, service_errors,
};
use crate::{
    Mesh, ObjectKey,
    gateway::{Failure, Resolver, condition},
};

/// A Gateway API condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// `type`.
    pub kind: &'static str,
    /// `status`.
    pub is_true: bool,
    /// Machine-readable reason.
    pub reason: &'static str,
    /// The problem, or empty if there is none.
    pub message: String,
}

impl Condition {
    pub fn ok(kind: &'static str) -> Self {
        Self {
            kind,
            is_true: true,
            reason: kind,
            message: String::new(),
        }
    }

    pub fn failed(kind: &'static str, reason: &'static str, message: String) -> Self {
        Self {
            kind,
            is_true: false,
            reason,
            message,
        }
    }
}

/// Returns a route's conditions for each parent. A Gateway or a ListenerSet has none if it does not
/// exist, or belongs to another controller.
#[cfg(test)]
pub(crate) fn route_conditions(mesh: &Mesh, key: &ObjectKey) -> Vec<Vec<Condition>> {
    route_conditions_with(&mut Resolver::new(mesh), key)
}

/// Returns a route's conditions, for each of its parents.
pub fn route_conditions_with(gateways: &mut Resolver<'_>, key: &ObjectKey) -> Vec<Vec<Condition>> {
    let mesh = gateways.mesh();
    let (errors, mut gateway_errors) = (service_errors(mesh, key), None);
    let (rejected, rules) = (rejected_rules(mesh, key), mesh.rules_of(key).len());
    let mut all = Vec::new();
    for (index, parent) in mesh.parents_of(key).iter().enumerate() {
        let (failure, resolved) = match parent.gateway(&key.name) {
            None => (
                service_failure(mesh, key, index, &errors),
                resolved(&errors),
            ),
            Some(owner) => {
                let Some(gateway) = gateways.gateway_of(&owner) else {
                    all.push(Vec::new());
                    continue;
                };
                let errors: &Vec<RouteError> =
                    gateway_errors.get_or_insert_with(|| gateway_backend_errors(mesh, key));
                let failure = gateway.attachment_failure(mesh, key, parent);
                (failure, resolved(errors))
            }
        };
        let failure = failure.or_else(|| unsupported(&rejected, rules));
        let is_partial = failure.is_none() && !rejected.is_empty();
        let mut conditions = vec![condition("Accepted", failure.as_ref()), resolved];
        conditions.extend(is_partial.then(|| partially_invalid(&rejected)));
        all.push(conditions);
    }
    all
}

/// A conflict affects a parent only if the route is in effect on none of its ports.
fn affects_parent(mesh: &Mesh, key: &ObjectKey, parent: usize, error: &RouteError) -> bool {
    error.kind != RouteErrorKind::Conflict || !is_effective_on_any_port(mesh, key, parent)
}

fn is_effective_on_any_port(mesh: &Mesh, key: &ObjectKey, parent: usize) -> bool {
    let parent = &mesh.parents_of(key)[parent];
    let Some(service) = parent.service(&key.name) else {
        return false;
    };
    let spec = mesh.service(&service);
    let ports = spec.into_iter().flat_map(|spec| &spec.ports);
    let mut matching = ports.filter(|port| parent.matches_port(port));
    matching.any(|port| {
        let effective = mesh.routes_at(&service, port.port, &key.name.namespace);
        effective.contains(&key)
    })
}

/// Returns why the Service parent at `index` does not accept a route, if it does not.
fn service_failure(
    mesh: &Mesh,
    key: &ObjectKey,
    index: usize,
    errors: &[RouteError],
) -> Option<Failure> {
    let path = parent_path(index);
    let mut at_parent = errors.iter().filter(|error| error.path.starts_with(&path));
    let error = at_parent.find(|error| affects_parent(mesh, key, index, error))?;
    let reason = match error.kind {
        RouteErrorKind::Protocol => "NotAllowedByListeners",
        RouteErrorKind::Conflict => "Conflicted",
        _ => "NoMatchingParent",
    };
    Some(Failure::new(reason, error.message.as_str()))
}

/// Returns a failure if all rules of a route are rejected.
fn unsupported(rejected: &[(usize, String)], rules: usize) -> Option<Failure> {
    (!rejected.is_empty() && rejected.len() == rules).then(|| {
        let reasons = join_reasons(rejected);
        let message = format!("{reasons}; matching requests fail with an error");
        Failure::new("UnsupportedValue", message)
    })
}

fn resolved(errors: &[RouteError]) -> Condition {
    let kind = "ResolvedRefs";
    let backends = errors
        .iter()
        .filter(|error| error.path.contains("backendRef"));
    let backends: Vec<&RouteError> = backends.collect();
    let Some(first) = backends.first() else {
        return Condition::ok(kind);
    };
    let reason = first.kind.backend_reason();
    let messages = backends
        .iter()
        .map(|error| format!("{}: {}", error.path, error.message));
    Condition::failed(kind, reason, messages.collect::<Vec<_>>().join("; "))
}

/// Gateway API requires this message prefix.
fn partially_invalid(rejected: &[(usize, String)]) -> Condition {
    Condition {
        kind: "PartiallyInvalid",
        is_true: true,
        reason: "UnsupportedValue",
        message: format!(
            "Dropped Rule: {}; matching requests fail with an error",
            join_reasons(rejected)
        ),
    }
}

fn join_reasons(rejected: &[(usize, String)]) -> String {
    let messages = rejected
        .iter()
        .map(|(rule, reason)| format!("spec.rules[{rule}]: {reason}"));
    messages.collect::<Vec<_>>().join("; ")
}
