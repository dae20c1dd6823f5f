//! Translation of Gateway API routes.
//!
//! A route may have other controllers' parents and use features that the mesh lacks. Parents other
//! than Services are ignored, except for Gateways and ListenerSets if gateways are enabled. Without
//! such a parent, `hostnames` are ignored too (GEP-1294), except in a TLSRoute, which has nothing
//! else to match on. An unsupported rule is retained with its reason, and its requests fail rather
//! than skip a filter. The whole route is rejected only if a rule's matches are invalid, because
//! the affected requests are then unknown. `invalid_regexes` blocks a superset of them at gateways.

pub(crate) mod invalid_regexes;
mod refused_rules;

use controller_model::kinds::peering::MULTICLUSTER_GROUP;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::reference_grant::{GATEWAY_API, ReferenceGrants};
use controller_model::gateway::CONTROLLER_NAME as GATEWAY_CONTROLLER;
use controller_model::kinds::external_service::EXTERNAL_GROUP;
use controller_model::kinds::route::http::mirror::{BackendPosition, all_backends_mut};
use controller_model::kinds::route::{
    BackendRef, BackendRejection, ParentKind, ParentRef, ServiceKind,
};
use controller_model::kinds::{AnyObject, Metadata};
use controller_model::manifest::ManifestProblem;
use controller_model::{Kind, Name};
use refused_rules::parse_lenient;

/// The `controllerName` in a route's status for a Service parent.
pub(crate) const CONTROLLER_NAME: &str = "maille.dev/mesh";
/// Name that the manifest parser sees in place of a parent or backend that this module parses.
const PLACEHOLDER: &str = "read-elsewhere";

/// The result of parsing a route.
#[derive(Debug)]
pub(crate) enum RouteOutcome {
    /// None of its parents concerns the mesh.
    Foreign,
    /// The route as the mesh stores it.
    Accepted(AnyObject),
    /// The route is invalid.
    Rejected(Vec<ManifestProblem>),
    /// A backend needs a ReferenceGrant, and the grants are not synced yet.
    AwaitingGrants,
}

/// Parses a route. It retains its Gateway and ListenerSet parents only with `has_gateways`.
pub(crate) fn parse(
    kind: Kind,
    metadata: &Metadata,
    spec: &Value,
    grants: &ReferenceGrants,
    has_gateways: bool,
) -> RouteOutcome {
    let parents: Vec<ParentRef> = mesh_parents(spec, has_gateways)
        .filter_map(parent)
        .collect();
    if parents.is_empty() {
        return RouteOutcome::Foreign;
    }
    let mut spec = spec.clone();
    let foreign = normalize(kind, &parents, &mut spec);
    let (mut object, rejected) = match parse_lenient(kind, metadata, spec) {
        Ok(parsed) => parsed,
        Err(problems) => return RouteOutcome::Rejected(problems),
    };
    edit_route(&mut object, parents, |rule, reason, backends| {
        *reason = rejected.get(&rule).cloned();
        for (position, backend) in backends {
            if let Some(raw) = foreign.get(&(rule, position)).filter(|_| reason.is_none()) {
                backend.name = string_field(raw, "name").unwrap_or_default();
                backend.refused = Some(BackendRejection::InvalidKind);
            }
        }
    });
    apply_grants(object, grants)
}

/// Applies the current ReferenceGrants to a parsed route, rejecting backends that none permits.
pub(crate) fn apply_grants(mut object: AnyObject, grants: &ReferenceGrants) -> RouteOutcome {
    let (kind, metadata) = (object.kind(), object.metadata());
    let name = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
    let Some(route) = object.route_mut() else {
        return RouteOutcome::Foreign;
    };
    let (parents, rules) = route.parts_mut();
    // The model evaluates the grants for Gateway parents.
    let is_producer = parents
        .iter()
        .filter_map(|parent| parent.service(&name))
        .any(|service| service.namespace == name.namespace);
    let mut is_known = true;
    let backends = rules
        .into_iter()
        .flat_map(|rule| all_backends_mut(rule.backend_refs, rule.filters));
    for (_, backend) in backends {
        let service = backend.service(&name);
        // A consumer route needs no grant: it affects only its own clients, which could call the
        // backend directly.
        // Validation limits external backends to those that the route's namespace may reach.
        let needs_grant = is_producer
            && service.namespace != name.namespace
            && backend.kind != ServiceKind::ExternalService;
        if needs_grant && backend.refused != Some(BackendRejection::InvalidKind) {
            let granted = grants.permits(kind, &name.namespace, &service);
            is_known &= granted.is_some();
            backend.refused = (granted == Some(false)).then_some(BackendRejection::RefNotPermitted);
        }
    }
    if is_known {
        RouteOutcome::Accepted(object)
    } else {
        RouteOutcome::AwaitingGrants
    }
}

/// Returns a message for each unsupported part of a route.
pub(crate) fn rejections(object: &AnyObject) -> Vec<String> {
    let mut found = Vec::new();
    edit_route(&mut object.clone(), Vec::new(), |rule, reason, backends| {
        found.extend(reason.take());
        let foreign = backends.into_iter();
        let foreign =
            foreign.filter(|(_, item)| item.refused == Some(BackendRejection::InvalidKind));
        found.extend(foreign.map(|(position, _)| {
            format!("spec.rules[{rule}].{position}: the backend must be a Service")
        }));
    });
    found
}

/// Returns the `parentRefs` that are Services.
pub(crate) fn service_parents(spec: &Value) -> impl Iterator<Item = &Value> {
    mesh_parents(spec, false)
}

/// Returns the `parentRefs` that the stored route has, in its order.
pub(crate) fn mesh_parents(spec: &Value, has_gateways: bool) -> impl Iterator<Item = &Value> {
    let parents = spec["parentRefs"].as_array().into_iter().flatten();
    parents.filter(move |parent| {
        parent_kind(parent).is_some_and(|kind| has_gateways || !is_gateway(kind))
    })
}

/// Returns whether a parent reference names a Gateway or a ListenerSet.
pub(crate) fn is_gateway_parent(parent: &Value) -> bool {
    parent_kind(parent).is_some_and(is_gateway)
}

const fn is_gateway(kind: ParentKind) -> bool {
    matches!(kind, ParentKind::Gateway | ParentKind::ListenerSet)
}

/// Returns the kind of a parent, if the mesh knows it. An omitted group defaults to Gateway API's,
/// which has no Service kind, so for a Service it is treated as the core group.
fn parent_kind(parent: &Value) -> Option<ParentKind> {
    let group = parent["group"].as_str().unwrap_or(GATEWAY_API);
    match (group, parent["kind"].as_str().unwrap_or("Gateway")) {
        ("" | "core" | GATEWAY_API, "Service") => Some(ParentKind::Service),
        (GATEWAY_API, "Gateway") => Some(ParentKind::Gateway),
        (GATEWAY_API, "ListenerSet") => Some(ParentKind::ListenerSet),
        _ => is_external_service(parent).then_some(ParentKind::ExternalService),
    }
}

/// Returns whether a reference names an `ExternalService`.
pub(crate) fn is_external_service(reference: &Value) -> bool {
    reference["group"] == EXTERNAL_GROUP && reference["kind"] == Kind::ExternalService.name()
}

/// Splits `status.parents` into the mesh's entries and those of other controllers.
pub(crate) fn partition_parent_statuses(data: &Value) -> (Vec<&Value>, Vec<&Value>) {
    let statuses = data["status"]["parents"].as_array();
    let statuses = statuses.into_iter().flatten();
    statuses.partition(|parent| is_own_status(parent))
}

/// Returns whether the mesh wrote an entry of `status.parents` or `status.ancestors`.
pub(crate) fn is_own_status(entry: &Value) -> bool {
    let controller = entry["controllerName"].as_str();
    controller == Some(CONTROLLER_NAME) || controller == Some(GATEWAY_CONTROLLER)
}

fn parent(parent: &Value) -> Option<ParentRef> {
    let kind = parent_kind(parent)?;
    Some(ParentRef {
        group: kind.group().to_owned(),
        kind,
        name: string_field(parent, "name")?,
        namespace: string_field(parent, "namespace"),
        port: port(parent),
        section_name: string_field(parent, "sectionName"),
    })
}

fn string_field(value: &Value, field: &str) -> Option<String> {
    let text = value[field].as_str().filter(|text| !text.is_empty());
    text.map(str::to_owned)
}

fn port(value: &Value) -> Option<u16> {
    value["port"].as_u64().and_then(|port| port.try_into().ok())
}

/// Strips fields that the manifest parser does not know and the mesh does not need. Replaces
/// non-Service backends with placeholders, and returns them by rule and position.
fn normalize(
    kind: Kind,
    parents: &[ParentRef],
    spec: &mut Value,
) -> BTreeMap<(usize, BackendPosition), Value> {
    let has_gateway = parents.iter().any(|parent| is_gateway(parent.kind));
    let has_service = parents.iter().any(|parent| !is_gateway(parent.kind));
    if let Some(fields) = spec.as_object_mut() {
        if kind != Kind::TlsRoute && !has_gateway {
            fields.remove("hostnames");
        }
        fields.remove("useDefaultGateways");
    }
    keep_first(spec.get_mut("hostnames"), |name| {
        name.as_str().map(str::to_owned)
    });
    // Validation depends on the kinds of parent.
    let service = has_service.then(|| json!({"kind": "Service", "name": PLACEHOLDER}));
    let gateway = json!({"group": GATEWAY_API, "kind": "Gateway", "name": PLACEHOLDER});
    spec["parentRefs"] = service
        .into_iter()
        .chain(has_gateway.then_some(gateway))
        .collect();
    let mut foreign = BTreeMap::new();
    let rules = spec["rules"].as_array_mut().into_iter().flatten();
    for (rule, raw) in rules.enumerate() {
        keep_first_headers(raw);
        for (position, backend) in backends(raw) {
            let kind = backend["kind"].as_str().unwrap_or("Service");
            let group = backend["group"].as_str().unwrap_or_default();
            let is_service = matches!(
                (group, kind),
                ("" | "core", "Service") | (MULTICLUSTER_GROUP, "ServiceImport")
            );
            if is_service || is_external_service(backend) {
                continue;
            }
            let mut placeholder = json!({"name": PLACEHOLDER, "port": port(backend).unwrap_or(1)});
            if matches!(position, BackendPosition::Backend(_)) {
                placeholder["weight"] = backend["weight"].as_u64().unwrap_or(1).into();
            }
            foreign.insert((rule, position), std::mem::replace(backend, placeholder));
        }
    }
    foreign
}

/// Gateway API uses only the first match on each header. The API server accepts names that differ
/// only in case.
fn keep_first_headers(rule: &mut Value) {
    let matches = rule.get_mut("matches").and_then(Value::as_array_mut);
    for condition in matches.into_iter().flatten() {
        let name = |header: &Value| string_field(header, "name").map(|name| name.to_lowercase());
        keep_first(condition.get_mut("headers"), name);
    }
}

/// Deduplicates a list by name, keeping the first entry.
fn keep_first(list: Option<&mut Value>, name: impl Fn(&Value) -> Option<String>) {
    let mut seen = BTreeSet::new();
    if let Some(list) = list.and_then(Value::as_array_mut) {
        list.retain(|item| name(item).is_none_or(|name| seen.insert(name)));
    }
}

/// Returns a rule's raw backend references.
fn backends(rule: &mut Value) -> Vec<(BackendPosition, &mut Value)> {
    let mut found = Vec::new();
    for (field, value) in rule.as_object_mut().into_iter().flatten() {
        let items = value.as_array_mut().into_iter().flatten().enumerate();
        match field.as_str() {
            "backendRefs" => {
                found.extend(items.map(|(index, item)| (BackendPosition::Backend(index), item)))
            }
            "filters" => found.extend(items.filter_map(|(index, filter)| {
                if filter["type"] == "ExternalAuth" {
                    let backend = filter.get_mut("externalAuth")?.get_mut("backendRef")?;
                    return Some((BackendPosition::Authorizer(index), backend));
                }
                let backend = filter.get_mut("requestMirror")?.get_mut("backendRef")?;
                Some((BackendPosition::Mirror(index), backend))
            })),
            _ => {}
        }
    }
    found
}

/// Returns `N` from a path that starts with `spec.rules[N]`.
fn rule_index(path: &str) -> Option<usize> {
    let rest = path.strip_prefix("spec.rules[")?;
    rest.split_once(']')?.0.parse().ok()
}

/// Replaces a route's parents, and calls `edit_rule` with each rule's rejection reason and
/// backends.
fn edit_route(
    object: &mut AnyObject,
    parents: Vec<ParentRef>,
    mut edit_rule: impl FnMut(usize, &mut Option<String>, Vec<(BackendPosition, &mut BackendRef)>),
) {
    let Some(route) = object.route_mut() else {
        return;
    };
    let (current_parents, rules) = route.parts_mut();
    *current_parents = parents;
    for (index, item) in rules.into_iter().enumerate() {
        let backends = all_backends_mut(item.backend_refs, item.filters);
        edit_rule(index, item.refused, backends.collect());
    }
}

#[cfg(test)]
mod tests;
