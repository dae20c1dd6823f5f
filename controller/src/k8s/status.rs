//! What an object's `status` shall say. Pure.
//!
//! A route has conditions for each of its Services, beside what other controllers say there of their own parents. Our own kinds have them at once for
//! the whole object.

use std::collections::BTreeMap;

use kube::api::ObjectMeta;
use serde_json::{Value, json};
use xds_api::maille::v1::Proxy;

use super::resource_index::{Entry, Verdict, written_elsewhere};
use super::routes::{self, CONTROLLER};
use crate::capabilities::Audience;
use crate::manifest::Problem;
use crate::model::references::{self, conditions};
use crate::model::{AnyObject, Kind, ObjectKey, State, Writer};

/// What the API takes.
const MESSAGE_CHARS: usize = 32_768;

/// The conditions that a route may have of the mesh.
const OF_ROUTES: [&str; 4] = [
    "Accepted",
    "ResolvedRefs",
    "PartiallyInvalid",
    "PartiallyKept",
];

/// What is known beside the state.
pub(super) struct Moment<'a> {
    pub(super) state: &'a State,
    /// RFC 3339, whole seconds.
    pub(super) now: &'a str,
    /// Every client; none where they were not asked.
    pub(super) clients: Option<&'a [Proxy]>,
    /// Who may do otherwise than an object says.
    pub(super) audience: Audience<'a>,
}

/// A condition before it is compared with what stands there.
struct Condition {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn bad(kind: &'static str, reason: &'static str, message: String) -> Self {
        Self {
            kind,
            holds: false,
            reason,
            message,
        }
    }
}

impl From<conditions::Condition> for Condition {
    fn from(one: conditions::Condition) -> Self {
        Self {
            kind: one.kind,
            holds: one.holds,
            reason: one.reason,
            message: one.message,
        }
    }
}

/// The `status` that an object shall have; none where it has it, or where nothing can be said yet.
pub(super) fn wanted(key: &ObjectKey, entry: &Entry, moment: &Moment<'_>) -> Option<Value> {
    match key.kind() {
        kind if kind.is_route() => route(key, entry, moment),
        _ => own(key, entry, moment),
    }
}

/// Whether it is worth asking who has acknowledged what: the mesh has the object, and it has not been live yet as it is.
pub(super) fn awaits_clients(key: &ObjectKey, entry: &Entry, state: &State) -> bool {
    !key.kind().is_route()
        && !has_been_live(entry)
        && matches!(standing(key, entry, state), Some(Standing::Agreed))
}

fn has_been_live(entry: &Entry) -> bool {
    known_live(entry).is_some_and(|one| {
        one["status"] == "True" && one["observedGeneration"].as_i64() == entry.metadata.generation
    })
}

fn known_live(entry: &Entry) -> Option<&Value> {
    let known = entry.data["status"]["conditions"].as_array()?;
    known.iter().find(|one| one["type"] == "Live")
}

fn route(key: &ObjectKey, entry: &Entry, moment: &Moment<'_>) -> Option<Value> {
    let parents: Vec<&Value> = routes::services(&entry.data["spec"]).collect();
    let by_parent: Vec<Vec<Condition>> = match standing(key, entry, moment.state)? {
        Standing::Agreed => {
            let all = conditions::conditions(moment.state.mesh(), key).into_iter();
            let partly = partly_kept(key, moment);
            all.map(|one| one.into_iter().chain(partly.clone()))
                .map(|one| one.map(Condition::from).collect())
                .collect()
        }
        Standing::Not(reason, message) => {
            let accepted = || vec![Condition::bad("Accepted", reason, message.clone())];
            parents.iter().map(|_| accepted()).collect()
        }
    };
    let (own, others) = routes::told(&entry.data);
    let told = parents.iter().zip(by_parent).map(|(parent, conditions)| {
        let before = own.iter().find(|one| one["parentRef"] == **parent);
        let before = before.map_or(&Value::Null, |one| &one["conditions"]);
        let mut conditions = written(conditions, before, &entry.metadata, moment.now);
        // The API server takes the list as one value: what others have noted there would be gone.
        let noted = before.as_array().into_iter().flatten();
        let noted = noted.filter(|one| !OF_ROUTES.iter().any(|own| one["type"] == *own));
        conditions.extend(noted.cloned());
        json!({
            "parentRef": parent,
            "controllerName": CONTROLLER,
            "conditions": conditions,
        })
    });
    let told: Vec<Value> = told.collect();
    let differs = own.len() != told.len() || own.iter().zip(&told).any(|(had, told)| *had != told);
    differs.then(|| {
        let all = others.into_iter().cloned().chain(told);
        json!({"parents": all.collect::<Vec<_>>()})
    })
}

fn own(key: &ObjectKey, entry: &Entry, moment: &Moment<'_>) -> Option<Value> {
    let (mut conditions, mut kept) = (Vec::new(), None);
    match standing(key, entry, moment.state)? {
        Standing::Agreed => {
            conditions.push(fitting(key, moment.state));
            conditions.extend(partly_kept(key, moment).map(Condition::from));
            let changed_at = moment.state.mesh().stored(key)?.changed_at;
            // Others may be awaited, and some client is always just starting.
            match moment.clients.filter(|_| !has_been_live(entry)) {
                Some(clients) => {
                    let taken = clients.iter().all(|one| one.has_taken(changed_at));
                    conditions.push(live(taken));
                }
                // It has been live.
                None => kept = known_live(entry).cloned(),
            }
        }
        Standing::Not(reason, message) => {
            conditions.push(Condition::bad("Accepted", reason, message));
        }
    }
    let before = &entry.data["status"]["conditions"];
    let mut told = written(conditions, before, &entry.metadata, moment.now);
    told.extend(kept);
    let told = Value::from(told);
    (*before != told).then(|| json!({"conditions": told}))
}

/// Whether an object that the mesh has fits to the others.
fn fitting(key: &ObjectKey, state: &State) -> Condition {
    let mesh = state.mesh();
    let problems = references::check(mesh, mesh, std::slice::from_ref(key));
    let told = problems.iter();
    let told = told.map(|problem| format!("{}: {}", problem.path, problem.message));
    match problems.is_empty() {
        true => Condition {
            kind: "Accepted",
            holds: true,
            reason: "Accepted",
            message: String::new(),
        },
        false => {
            let message = told.collect::<Vec<_>>().join("; ");
            Condition::bad("Accepted", "Unfitting", message)
        }
    }
}

/// What clients that are there do otherwise than an object of the mesh says; nothing where they all keep it.
fn partly_kept(key: &ObjectKey, moment: &Moment<'_>) -> Option<conditions::Condition> {
    let stored = moment.state.mesh().stored(key)?;
    let object = AnyObject::from_json(key.kind(), stored.json).ok()?;
    moment.audience.condition(&object)
}

fn live(is_live: bool) -> Condition {
    match is_live {
        true => Condition {
            kind: "Live",
            holds: true,
            reason: "Acknowledged",
            message: String::new(),
        },
        false => Condition::bad(
            "Live",
            "Behind",
            "some proxies have not acknowledged this change; run `maille proxies` to see which"
                .to_owned(),
        ),
    }
}

/// What became of an object.
enum Standing {
    /// The mesh has of it what it shall.
    Agreed,
    /// It has not, for a reason with a message.
    Not(&'static str, String),
}

/// None: that is not known yet.
fn standing(key: &ObjectKey, entry: &Entry, state: &State) -> Option<Standing> {
    if state.writer(key.kind(), &key.name.namespace) == Some(Writer::People) {
        let message = written_elsewhere(key.kind());
        return Some(Standing::Not("WrittenElsewhere", message));
    }
    let refused = |reason, message: String| {
        let before = match state.observed().contains_key(key) {
            true => "; the last accepted version remains in effect",
            false => "",
        };
        Some(Standing::Not(reason, format!("{message}{before}")))
    };
    match &entry.verdict {
        Verdict::Unknown => None,
        Verdict::Foreign => Some(Standing::Agreed),
        Verdict::Taken(json) => {
            let stored = state.mesh().stored(key);
            if stored.is_some_and(|stored| **stored.json == **json) {
                return Some(Standing::Agreed);
            }
            if let Some((path, message)) = state.too_new(key.kind(), json) {
                return refused("UnsupportedValue", format!("{path}: {message}"));
            }
            if key.kind() != Kind::MeshSettings || state.has_addresses(json) {
                return None;
            }
            let message =
                "spec.vipRange: the range has too few free addresses for all services; widen it";
            refused("AddressesExhausted", message.to_owned())
        }
        Verdict::Refused(problems) => refused("UnsupportedValue", listed(problems)),
    }
}

fn listed(problems: &[Problem]) -> String {
    let told = problems.iter();
    let told = told.map(|problem| format!("{}: {}", problem.path, problem.message));
    told.collect::<Vec<_>>().join("; ")
}

/// Conditions as the API has them. One that was the same before keeps its time.
fn written(
    conditions: Vec<Condition>,
    before: &Value,
    metadata: &ObjectMeta,
    now: &str,
) -> Vec<Value> {
    let before = before.as_array().into_iter().flatten();
    let before: BTreeMap<&str, &Value> = before
        .filter_map(|one| Some((one["type"].as_str()?, one)))
        .collect();
    let written = conditions.into_iter().map(|one| {
        let status = if one.holds { "True" } else { "False" };
        let same = before.get(one.kind).filter(|had| had["status"] == status);
        let since = same.and_then(|had| had["lastTransitionTime"].as_str());
        json!({
            "type": one.kind,
            "status": status,
            "reason": one.reason,
            "message": one.message.chars().take(MESSAGE_CHARS).collect::<String>(),
            "observedGeneration": metadata.generation,
            "lastTransitionTime": since.unwrap_or(now),
        })
    });
    written.collect()
}

#[cfg(test)]
mod tests;
