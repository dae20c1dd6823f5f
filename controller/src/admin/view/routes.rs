//! Routes as they are shown: each parent with its conditions, found out when it is asked. Nothing of it is stored.

use serde_json::{Value, json};

use super::Shown;
use crate::model::{
    Kind, Mesh, Name, ObjectKey,
    kinds::http_route::{BackendRef, ParentRef},
    references::{
        conditions::{Condition, conditions},
        routes::faults,
    },
};

/// Whose conditions they are.
const CONTROLLER: &str = "maille.dev/mesh";

/// A condition as it is shown.
pub(super) fn json(condition: &Condition, changed_at: u64) -> Value {
    json!({
        "type": condition.kind,
        "status": if condition.holds { "True" } else { "False" },
        "reason": condition.reason,
        "message": condition.message,
        "observedIndex": changed_at,
    })
}

/// A route of any kind.
pub(super) fn shown(mesh: &Mesh, key: &ObjectKey, changed_at: u64) -> Shown {
    let faults = faults(mesh, key);
    let parents = mesh.parents_of(key);
    let conditions = conditions(mesh, key);
    let named: Vec<String> = parents
        .iter()
        .map(|parent| text(parent, &key.name))
        .collect();
    let reasons = named.iter().zip(&conditions).map(|(name, conditions)| {
        let reasons: Vec<&str> = conditions.iter().map(|one| one.reason).collect();
        format!("{name}: {}", reasons.join(", "))
    });
    let reasons: Vec<String> = reasons.collect();
    let status = parents.iter().zip(&conditions).map(|(parent, conditions)| {
        let conditions = conditions.iter().map(|one| json(one, changed_at));
        json!({
            "parentRef": parent,
            "controllerName": CONTROLLER,
            "conditions": conditions.collect::<Vec<_>>(),
        })
    });
    let status = json!({ "parents": status.collect::<Vec<_>>() });
    let rules = mesh.rules_of(key).into_iter();
    let rules = rules.map(|one| rule(one.backend_refs, key.kind()));
    let rules: Vec<String> = rules.collect();
    let resolved = if faults.is_empty() { "yes" } else { "no" };
    Shown {
        cells: vec![
            ("services", named.join(",")),
            ("backends by rule", rules.join(" | ")),
            ("resolved", resolved.to_owned()),
        ],
        wide: vec![("parents", reasons.join("; "))],
        status,
    }
}

fn rule(backends: &[BackendRef], kind: Kind) -> String {
    let named = |backend: &BackendRef| format!("{}:{}", backend.name, backend.weight);
    match backends {
        [] if kind == Kind::HttpRoute => "redirect".to_owned(),
        [] => "none".to_owned(),
        some => some.iter().map(named).collect::<Vec<_>>().join(","),
    }
}

/// A parent as short as it can be said: with its namespace where that is another, with its port where one is named.
fn text(parent: &ParentRef, route: &Name) -> String {
    let service = parent.service(route);
    let mut text = match service.namespace == route.namespace {
        true => service.name,
        false => service.to_string(),
    };
    if let Some(port) = parent.port {
        text = format!("{text}:{port}");
    }
    text
}
