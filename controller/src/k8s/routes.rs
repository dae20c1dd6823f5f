//! Gateway API's routes as the mesh has them.
//!
//! A route may be for gateways too, and ask for more than the mesh can do. Parents that are no Services are others' affair, and `hostnames` mean nothing
//! in a mesh (GEP-1294), but for TLS, which has nothing else to match by. A rule that the mesh cannot do stays, with why: its requests are answered with an error, never without the filter that was
//! asked for. Only a rule whose conditions cannot be read takes the whole route with it, for nobody could say which requests it is about.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::reference_grant::{GATEWAY_API, Grants};
use crate::manifest::{Problem, Reading, value};
use crate::model::kinds::http_route::mirror::{Place, placed_mut};
use crate::model::kinds::http_route::{BackendRef, BackendRefusal, ParentRef, ServiceKind};
use crate::model::kinds::{AnyObject, Metadata};
use crate::model::{Kind, Name};

/// Whose conditions they are, in a route's status.
pub(super) const CONTROLLER: &str = "maille.dev/mesh";
/// What the language is told of a parent or a backend that is read here.
const PLACEHOLDER: &str = "read-elsewhere";

/// What a route is to the mesh.
#[derive(Debug)]
pub(super) enum Route {
    /// None of its parents is a Service.
    Foreign,
    /// As the mesh keeps it.
    Taken(AnyObject),
    /// It cannot be read.
    Refused(Vec<Problem>),
    /// Whether a backend may be named is not known yet.
    Unknown,
}

/// Reads a route.
pub(super) fn read(kind: Kind, metadata: &Metadata, spec: &Value, grants: &Grants) -> Route {
    let parents = parents(spec);
    if parents.is_empty() {
        return Route::Foreign;
    }
    let mut spec = spec.clone();
    let foreign = prepare(kind, &mut spec);
    let (mut object, refused) = match lenient(kind, metadata, spec) {
        Ok(read) => read,
        Err(problems) => return Route::Refused(problems),
    };
    change(&mut object, parents, |rule, why, backends| {
        *why = refused.get(&rule).cloned();
        for (place, backend) in backends {
            if let Some(written) = foreign.get(&(rule, place)) {
                backend.name = text(written, "name").unwrap_or_default();
                backend.refused = Some(BackendRefusal::InvalidKind);
            }
        }
    });
    permitted(object, grants)
}

/// A route that was read, by the grants as they are: those backends are refused that nobody lets it name.
pub(super) fn permitted(mut object: AnyObject, grants: &Grants) -> Route {
    let (kind, metadata) = (object.kind(), object.metadata());
    let name = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
    let Some(route) = object.route_mut() else {
        return Route::Foreign;
    };
    let (parents, rules) = route.parts_mut();
    let is_producer = parents
        .iter()
        .any(|parent| parent.service(&name).namespace == name.namespace);
    let mut is_known = true;
    let backends = rules
        .into_iter()
        .flat_map(|rule| placed_mut(rule.backend_refs, rule.filters));
    for (_, backend) in backends {
        let service = backend.service(&name);
        // Who routes only its own clients' requests sends them nowhere where they could not go by themselves.
        let needs_leave = is_producer && service.namespace != name.namespace;
        if needs_leave && backend.refused != Some(BackendRefusal::InvalidKind) {
            let leave = grants.permit(kind, &name.namespace, &service);
            is_known &= leave.is_some();
            backend.refused = (leave == Some(false)).then_some(BackendRefusal::RefNotPermitted);
        }
    }
    match is_known {
        true => Route::Taken(object),
        false => Route::Unknown,
    }
}

/// What a route asks for that the mesh cannot do.
pub(super) fn refusals(object: &AnyObject) -> Vec<String> {
    let mut found = Vec::new();
    change(&mut object.clone(), Vec::new(), |rule, why, backends| {
        found.extend(why.take());
        let foreign = backends.into_iter();
        let foreign = foreign.filter(|(_, one)| one.refused == Some(BackendRefusal::InvalidKind));
        found.extend(foreign.map(|(place, _)| {
            format!("spec.rules[{rule}].{place}: the backend must be a Service")
        }));
    });
    found
}

/// The Services among the parents, as they stand there. Who leaves the group out gets Gateway API's own, which has no such kind: the core's is meant.
pub(super) fn services(spec: &Value) -> impl Iterator<Item = &Value> {
    let all = spec["parentRefs"].as_array().into_iter().flatten();
    all.filter(|parent| {
        let group = parent["group"].as_str().unwrap_or(GATEWAY_API);
        parent["kind"] == "Service" && matches!(group, "" | "core" | GATEWAY_API)
    })
}

/// What a route's status says in the mesh's name, and what it says in others'.
pub(super) fn told(data: &Value) -> (Vec<&Value>, Vec<&Value>) {
    let told = data["status"]["parents"].as_array();
    let told = told.into_iter().flatten();
    told.partition(|parent| parent["controllerName"] == CONTROLLER)
}

fn parents(spec: &Value) -> Vec<ParentRef> {
    let read = |parent: &Value| {
        Some(ParentRef {
            group: String::new(),
            kind: ServiceKind::Service,
            name: text(parent, "name")?,
            namespace: text(parent, "namespace"),
            port: port(parent),
            section_name: text(parent, "sectionName"),
        })
    };
    services(spec).filter_map(read).collect()
}

fn text(value: &Value, field: &str) -> Option<String> {
    let text = value[field].as_str().filter(|text| !text.is_empty());
    text.map(str::to_owned)
}

fn port(value: &Value) -> Option<u16> {
    value["port"].as_u64().and_then(|port| port.try_into().ok())
}

/// Takes out what the language does not know and the mesh need not; answers the backends that are no Services, by rule and place.
fn prepare(kind: Kind, spec: &mut Value) -> BTreeMap<(usize, Place), Value> {
    if let Some(fields) = spec.as_object_mut() {
        if kind != Kind::TlsRoute {
            fields.remove("hostnames");
        }
        fields.remove("useDefaultGateways");
    }
    keep_first(spec.get_mut("hostnames"), |name| {
        name.as_str().map(str::to_owned)
    });
    spec["parentRefs"] = json!([{"kind": "Service", "name": PLACEHOLDER}]);
    let mut foreign = BTreeMap::new();
    let rules = spec["rules"].as_array_mut().into_iter().flatten();
    for (rule, written) in rules.enumerate() {
        keep_first_headers(written);
        for (place, backend) in backends(written) {
            let kind = backend["kind"].as_str().unwrap_or("Service");
            let group = backend["group"].as_str().unwrap_or_default();
            if kind == "Service" && matches!(group, "" | "core") {
                continue;
            }
            let mut known = json!({"name": PLACEHOLDER, "port": port(backend).unwrap_or(1)});
            if matches!(place, Place::Share(_)) {
                known["weight"] = backend["weight"].as_u64().unwrap_or(1).into();
            }
            foreign.insert((rule, place), std::mem::replace(backend, known));
        }
    }
    foreign
}

/// Of several conditions on one header the first counts, by Gateway API. An API server takes those whose names differ in their case.
fn keep_first_headers(rule: &mut Value) {
    let matches = rule.get_mut("matches").and_then(Value::as_array_mut);
    for condition in matches.into_iter().flatten() {
        let name = |header: &Value| text(header, "name").map(|name| name.to_lowercase());
        keep_first(condition.get_mut("headers"), name);
    }
}

/// Leaves of a list the first of each name.
fn keep_first(list: Option<&mut Value>, name: impl Fn(&Value) -> Option<String>) {
    let mut seen = BTreeSet::new();
    if let Some(list) = list.and_then(Value::as_array_mut) {
        list.retain(|one| name(one).is_none_or(|name| seen.insert(name)));
    }
}

/// The backends that a rule names, as they are written.
fn backends(rule: &mut Value) -> Vec<(Place, &mut Value)> {
    let mut found = Vec::new();
    for (field, value) in rule.as_object_mut().into_iter().flatten() {
        let items = value.as_array_mut().into_iter().flatten().enumerate();
        match field.as_str() {
            "backendRefs" => found.extend(items.map(|(index, one)| (Place::Share(index), one))),
            "filters" => found.extend(items.filter_map(|(index, filter)| {
                let backend = filter.get_mut("requestMirror")?.get_mut("backendRef")?;
                Some((Place::Mirror(index), backend))
            })),
            _ => {}
        }
    }
    found
}

/// Reads a route without what is wrong in its rules; answers which are without, and why.
fn lenient(
    kind: Kind,
    metadata: &Metadata,
    mut spec: Value,
) -> Result<(AnyObject, BTreeMap<usize, String>), Vec<Problem>> {
    let first = value::read(kind, metadata, &spec);
    let mut refused: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for problem in &first.problems {
        let rule = rule_of(&problem.path).ok_or_else(|| first.problems.clone())?;
        let told = refused.entry(rule).or_default();
        told.push(format!("{}: {}", problem.path, problem.message));
    }
    for rule in refused.keys() {
        // What is no map has no conditions that could be read, and a field may be called `rules[7]`.
        let written = spec["rules"].get_mut(*rule);
        let written = written.and_then(Value::as_object_mut);
        let written = written.ok_or_else(|| first.problems.clone())?;
        written.retain(|field, value| field == "matches" && !value.is_null());
    }
    let refused = refused
        .into_iter()
        .map(|(rule, why)| (rule, why.join("; ")));
    let reading = match first.problems.is_empty() {
        true => first,
        false => value::read(kind, metadata, &spec),
    };
    let Reading {
        objects, problems, ..
    } = reading;
    let object = objects.into_iter().next().ok_or(problems)?.object;
    Ok((object, refused.collect()))
}

/// The number in `spec.rules[N]…`.
fn rule_of(path: &str) -> Option<usize> {
    let rest = path.strip_prefix("spec.rules[")?;
    rest.split_once(']')?.0.parse().ok()
}

/// Changes a route: its parents, and rule by rule why it is refused, and its backends.
fn change(
    object: &mut AnyObject,
    parents: Vec<ParentRef>,
    mut rule: impl FnMut(usize, &mut Option<String>, Vec<(Place, &mut BackendRef)>),
) {
    let Some(route) = object.route_mut() else {
        return;
    };
    let (own, rules) = route.parts_mut();
    *own = parents;
    for (index, one) in rules.into_iter().enumerate() {
        let backends = placed_mut(one.backend_refs, one.filters);
        rule(index, one.refused, backends.collect());
    }
}

#[cfg(test)]
mod tests;
