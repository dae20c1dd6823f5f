//! What Gateway API's conditions say of a route at each of its parents.

use super::routes::{Fault, RouteFault, faults, parent_path, refused_rules};
use crate::model::{Mesh, ObjectKey, kinds::http_route::BackendRefusal};

/// One of Gateway API's conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// `type`.
    pub kind: &'static str,
    /// `status`.
    pub holds: bool,
    /// Why it holds, or does not.
    pub reason: &'static str,
    /// What is wrong; empty where nothing is.
    pub message: String,
}

impl Condition {
    fn good(kind: &'static str) -> Self {
        Self {
            kind,
            holds: true,
            reason: kind,
            message: String::new(),
        }
    }

    fn bad(kind: &'static str, reason: &'static str, message: String) -> Self {
        Self {
            kind,
            holds: false,
            reason,
            message,
        }
    }
}

/// The conditions of a route, parent by parent.
pub fn conditions(mesh: &Mesh, key: &ObjectKey) -> Vec<Vec<Condition>> {
    let faults = faults(mesh, key);
    let refused = refused_rules(mesh, key);
    let rules = mesh.rules_of(key).len();
    let parents = 0..mesh.parents_of(key).len();
    parents
        .map(|index| {
            let at = parent_path(index);
            let mut at_parent = faults.iter().filter(|fault| fault.path.starts_with(&at));
            let fault = at_parent.find(|fault| counts(mesh, key, index, fault));
            let accepted = accepted(fault, &refused, rules);
            let partly = accepted.holds && !refused.is_empty();
            let mut all = vec![accepted, resolved(&faults)];
            all.extend(partly.then(|| partially_invalid(&refused)));
            all
        })
        .collect()
}

/// A conflict counts only where the route holds at no port of the parent.
fn counts(mesh: &Mesh, key: &ObjectKey, parent: usize, fault: &RouteFault) -> bool {
    fault.fault != Fault::Conflict || !holds_somewhere(mesh, key, parent)
}

fn holds_somewhere(mesh: &Mesh, key: &ObjectKey, parent: usize) -> bool {
    let parent = &mesh.parents_of(key)[parent];
    let service = parent.service(&key.name);
    let spec = mesh
        .services()
        .get(&service)
        .map(|entry| &entry.object.spec);
    let ports = spec.into_iter().flat_map(|spec| &spec.ports);
    let mut concerned = ports.filter(|port| parent.concerns(port));
    concerned.any(|port| {
        let holding = mesh.routes_at(&service, port.port, &key.name.namespace);
        holding.contains(&key)
    })
}

fn accepted(fault: Option<&RouteFault>, refused: &[(usize, String)], rules: usize) -> Condition {
    let kind = "Accepted";
    match fault {
        Some(fault) => {
            let reason = match fault.fault {
                Fault::Protocol => "NotAllowedByListeners",
                Fault::Conflict => "Conflicted",
                _ => "NoMatchingParent",
            };
            Condition::bad(kind, reason, fault.message.clone())
        }
        None if !refused.is_empty() && refused.len() == rules => {
            let message = format!("{}; matching requests fail with an error", listed(refused));
            Condition::bad(kind, "UnsupportedValue", message)
        }
        None => Condition::good(kind),
    }
}

fn resolved(faults: &[RouteFault]) -> Condition {
    let kind = "ResolvedRefs";
    let backends = faults
        .iter()
        .filter(|fault| fault.path.contains("backendRef"));
    let backends: Vec<&RouteFault> = backends.collect();
    let Some(first) = backends.first() else {
        return Condition::good(kind);
    };
    let reason = match first.fault {
        Fault::Refused(BackendRefusal::InvalidKind) => "InvalidKind",
        Fault::Refused(BackendRefusal::RefNotPermitted) => "RefNotPermitted",
        Fault::Protocol => "UnsupportedProtocol",
        _ => "BackendNotFound",
    };
    let told = backends
        .iter()
        .map(|fault| format!("{}: {}", fault.path, fault.message));
    Condition::bad(kind, reason, told.collect::<Vec<_>>().join("; "))
}

/// Gateway API wants the message to begin so.
fn partially_invalid(refused: &[(usize, String)]) -> Condition {
    Condition {
        kind: "PartiallyInvalid",
        holds: true,
        reason: "UnsupportedValue",
        message: format!(
            "Dropped Rule: {}; matching requests fail with an error",
            listed(refused)
        ),
    }
}

fn listed(refused: &[(usize, String)]) -> String {
    let told = refused
        .iter()
        .map(|(rule, why)| format!("spec.rules[{rule}]: {why}"));
    told.collect::<Vec<_>>().join("; ")
}
