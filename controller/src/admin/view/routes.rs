//! Route status for `maille get`: each parent's conditions, computed on request and never stored.

use serde_json::{Value, json};

use super::ObjectView;
use controller_model::{
    Kind, Name, ObjectKey,
    gateway::{self, Resolver},
    kinds::route::{BackendRef, ParentRef},
    references::{
        conditions::{Condition, route_conditions_with},
        routes::route_errors,
    },
};

/// The `controllerName` of the conditions.
const CONTROLLER_NAME: &str = "maille.dev/mesh";

pub(super) fn condition_json(condition: &Condition, changed_at: u64) -> Value {
    json!({
        "type": condition.kind,
        "status": if condition.is_true { "True" } else { "False" },
        "reason": condition.reason,
        "message": condition.message,
        "observedIndex": changed_at,
    })
}

/// Builds the view of a route of any kind.
pub(super) fn route_view(
    gateways: &mut Resolver<'_>,
    key: &ObjectKey,
    changed_at: u64,
) -> ObjectView {
    let mesh = gateways.mesh();
    let faults = route_errors(gateways, key);
    let parents = mesh.parents_of(key);
    let mut conditions = route_conditions_with(gateways, key);
    for unserved in conditions.iter_mut().filter(|it| it.is_empty()) {
        let message = "the parent does not exist, or its class is not Maille's".to_owned();
        let condition = Condition::failed("Accepted", "NoMatchingParent", message);
        unserved.push(condition);
    }
    let names = parents.iter().map(|parent| parent_text(parent, &key.name));
    let names: Vec<String> = names.collect();
    let reasons = names.iter().zip(&conditions).map(|(name, conditions)| {
        let reasons: Vec<&str> = conditions.iter().map(|item| item.reason).collect();
        format!("{name}: {}", reasons.join(", "))
    });
    let reasons: Vec<String> = reasons.collect();
    let status = parents.iter().zip(&conditions).map(|(parent, conditions)| {
        let conditions = conditions
            .iter()
            .map(|item| condition_json(item, changed_at));
        let controller = if parent.kind.has_listeners() {
            gateway::CONTROLLER_NAME
        } else {
            CONTROLLER_NAME
        };
        json!({
            "parentRef": parent,
            "controllerName": controller,
            "conditions": conditions.collect::<Vec<_>>(),
        })
    });
    let status = json!({ "parents": status.collect::<Vec<_>>() });
    let rules = mesh.rules_of(key).into_iter();
    let rules = rules.map(|item| rule_text(item.backend_refs, key.kind()));
    let rules: Vec<String> = rules.collect();
    let resolved = if faults.is_empty() { "yes" } else { "no" };
    ObjectView {
        cells: vec![
            ("services", names.join(",")),
            ("backends by rule", rules.join(" | ")),
            ("resolved", resolved.to_owned()),
        ],
        wide: vec![("parents", reasons.join("; "))],
        status,
    }
}

fn rule_text(backends: &[BackendRef], kind: Kind) -> String {
    let backend_text = |backend: &BackendRef| format!("{}:{}", backend.name, backend.weight);
    let texts: Vec<String> = backends.iter().map(backend_text).collect();
    match backends {
        [] if kind == Kind::HttpRoute => "redirect".to_owned(),
        [] => "none".to_owned(),
        _ => texts.join(","),
    }
}

/// Formats a parent, with its namespace only if it differs and its port only if specified.
fn parent_text(parent: &ParentRef, route: &Name) -> String {
    let key = parent.key(&route.namespace);
    let service = parent.service(route).unwrap_or_else(|| key.name.clone());
    let mut text = if service.namespace == route.namespace {
        service.name
    } else {
        service.to_string()
    };
    if parent.kind.has_listeners() {
        let section = parent.section_name.as_ref().map(|name| format!("#{name}"));
        text = format!("{}/{text}{}", key.kind(), section.unwrap_or_default());
    }
    if let Some(port) = parent.port {
        text = format!("{text}:{port}");
    }
    text
}
