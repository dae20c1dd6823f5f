//! Gateway API status conditions of a route, per parent.

use super::routes::{RouteError, RouteErrorKind, parent_path, rejected_rules, route_errors};
use crate::model::{Mesh, ObjectKey, kinds::route::BackendRefusal};

/// A Gateway API condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteCondition {
    /// `type`.
    pub kind: &'static str,
    /// `status`.
    pub is_true: bool,
    /// Machine-readable reason.
    pub reason: &'static str,
    /// The problem, or empty if there is none.
    pub message: String,
}

impl RouteCondition {
    pub(crate) fn ok(kind: &'static str) -> Self {
        Self {
            kind,
            is_true: true,
            reason: kind,
            message: String::new(),
        }
    }

    pub(crate) fn failed(kind: &'static str, reason: &'static str, message: String) -> Self {
        Self {
            kind,
            is_true: false,
            reason,
            message,
        }
    }
}

/// Returns a route's conditions for each parent.
pub fn route_conditions(mesh: &Mesh, key: &ObjectKey) -> Vec<Vec<RouteCondition>> {
    let errors = route_errors(mesh, key);
    let rejected = rejected_rules(mesh, key);
    let rules = mesh.rules_of(key).len();
    let parents = 0..mesh.parents_of(key).len();
    parents
        .map(|index| {
            let path = parent_path(index);
            let mut at_parent = errors.iter().filter(|error| error.path.starts_with(&path));
            let error = at_parent.find(|error| affects_parent(mesh, key, index, error));
            let accepted = accepted(error, &rejected, rules);
            let is_partial = accepted.is_true && !rejected.is_empty();
            let mut conditions = vec![accepted, resolved(&errors)];
            conditions.extend(is_partial.then(|| partially_invalid(&rejected)));
            conditions
        })
        .collect()
}

/// A conflict affects a parent only if the route is in effect on none of its ports.
fn affects_parent(mesh: &Mesh, key: &ObjectKey, parent: usize, error: &RouteError) -> bool {
    error.kind != RouteErrorKind::Conflict || !is_effective_on_any_port(mesh, key, parent)
}

fn is_effective_on_any_port(mesh: &Mesh, key: &ObjectKey, parent: usize) -> bool {
    let parent = &mesh.parents_of(key)[parent];
    let service = parent.service(&key.name);
    let spec = mesh.service(&service);
    let ports = spec.into_iter().flat_map(|spec| &spec.ports);
    let mut matching = ports.filter(|port| parent.matches_port(port));
    matching.any(|port| {
        let effective = mesh.routes_at(&service, port.port, &key.name.namespace);
        effective.contains(&key)
    })
}

fn accepted(
    error: Option<&RouteError>,
    rejected: &[(usize, String)],
    rules: usize,
) -> RouteCondition {
    let kind = "Accepted";
    match error {
        Some(error) => {
            let reason = match error.kind {
                RouteErrorKind::Protocol => "NotAllowedByListeners",
                RouteErrorKind::Conflict => "Conflicted",
                _ => "NoMatchingParent",
            };
            RouteCondition::failed(kind, reason, error.message.clone())
        }
        None if !rejected.is_empty() && rejected.len() == rules => {
            let message = format!(
                "{}; matching requests fail with an error",
                join_reasons(rejected)
            );
            RouteCondition::failed(kind, "UnsupportedValue", message)
        }
        None => RouteCondition::ok(kind),
    }
}

fn resolved(errors: &[RouteError]) -> RouteCondition {
    let kind = "ResolvedRefs";
    let backends = errors
        .iter()
        .filter(|error| error.path.contains("backendRef"));
    let backends: Vec<&RouteError> = backends.collect();
    let Some(first) = backends.first() else {
        return RouteCondition::ok(kind);
    };
    let reason = match first.kind {
        RouteErrorKind::BackendRejected(BackendRefusal::InvalidKind) => "InvalidKind",
        RouteErrorKind::BackendRejected(BackendRefusal::RefNotPermitted) => "RefNotPermitted",
        RouteErrorKind::Protocol => "UnsupportedProtocol",
        _ => "BackendNotFound",
    };
    let messages = backends
        .iter()
        .map(|error| format!("{}: {}", error.path, error.message));
    RouteCondition::failed(kind, reason, messages.collect::<Vec<_>>().join("; "))
}

/// Gateway API requires this message prefix.
fn partially_invalid(rejected: &[(usize, String)]) -> RouteCondition {
    RouteCondition {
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
