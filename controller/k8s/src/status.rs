//! Computes the desired `status` of a custom resource. Pure; `writer` writes it.
//!
//! A route has conditions for each parent Service or Gateway, next to other controllers' entries
//! for their parents. Maille's own kinds have one list of conditions for the whole object.

mod backend_tls;
mod gateway;
mod gateway_class;
mod queue;
pub(super) mod writer;
pub(super) mod limited_proxies;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use xds_api::maille::v1::Proxy;

use crate::excluded::ExcludedNamespaces;
use crate::sync::resource_index::{ParseOutcome, ResourceEntry, managed_elsewhere, messages};
use crate::sync::resource_metadata::ResourceMetadata;
use crate::translate::reference_grant::GATEWAY_API;
use crate::translate::routes::{self, CONTROLLER_NAME};
use controller_capabilities::Audience;
use controller_model::gateway::CONTROLLER_NAME as GATEWAY_CONTROLLER;
use controller_model::references::conditions::Condition;
use controller_model::references::{self, conditions};
use controller_model::{Kind, Mesh, Name, ObjectKey, State};
use gateway::GatewayContext;

/// The API's limit.
const MAX_MESSAGE_CHARS: usize = 32_768;

/// The condition types that the mesh sets on a route.
const ROUTE_CONDITIONS: [&str; 8] = [
    "Accepted",
    "ResolvedRefs",
    "PartiallyInvalid",
    "PartiallyKept",
    "PartiallySupported",
    "Enforced",
    "Effective",
    "Protected",
];

/// The inputs for computing statuses.
pub(super) struct StatusContext<'a> {
    pub(super) state: &'a State,
    /// RFC 3339, whole seconds.
    pub(super) now: &'a str,
    /// The clients that objects wait for, or `None` if they were not queried.
    pub(super) clients: Option<&'a [Proxy]>,
    /// The kinds of client in the mesh that may not support a feature.
    pub(super) audience: Audience<'a>,
    gateways: GatewayContext<'a>,
    /// The namespaces whose routes get no status for their Service parents.
    excluded: ExcludedNamespaces,
}

/// Returns an object's desired `status`, or `None` if it is up to date or not known yet.
pub(super) fn desired_status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    match key.kind() {
        kind if kind.is_route() => route_status(key, entry, context),
        Kind::BackendTlsPolicy => backend_tls::status(key, entry, context),
        Kind::GatewayClass => gateway_class::status(key, entry, context),
        Kind::Gateway => gateway::gateway_status(key, entry, context),
        Kind::ListenerSet => gateway::listener_set_status(key, entry, context),
        Kind::ReferenceGrant => None,
        _ if is_unclaimed_export(key, entry, context.state) => None,
        _ => resource_status(key, entry, context),
    }
}

/// Returns whether an object is an export in a mesh without Peerings, on which the mesh has never
/// reported. It may be meant for another implementation of the Multi-Cluster Services API, which
/// has no condition `Accepted`.
fn is_unclaimed_export(key: &ObjectKey, entry: &ResourceEntry, state: &State) -> bool {
    key.kind() == Kind::ServiceExport
        && state.mesh().peerings().is_empty()
        && current_condition(entry, "Accepted").is_none()
}

/// Whether ACKs are needed: the object is committed, and this generation has not been `Live` yet.
pub(super) fn awaits_acks(key: &ObjectKey, entry: &ResourceEntry, state: &State) -> bool {
    !key.kind().api_version().starts_with(GATEWAY_API)
        && !has_been_live(entry)
        && !is_unclaimed_export(key, entry, state)
        && matches!(
            object_status(key, entry, state),
            Some(ObjectStatus::Committed)
        )
}

/// Returns the workloads whose proxies receive an object, or `None` if any proxy may.
fn recipients(mesh: &Mesh, key: &ObjectKey) -> Option<BTreeSet<Name>> {
    let policy = mesh
        .server_policy(key)
        .filter(|_| mesh.gateways_targeted_by(key).is_empty())?;
    let mut workloads = mesh.workloads_under(&policy);
    workloads.extend(mesh.assigned_workloads(key));
    Some(workloads)
}

/// Returns whether the recipients of an object have ACKed its last change.
fn is_acked(mesh: &Mesh, key: &ObjectKey, clients: &[Proxy]) -> bool {
    let changed_at = mesh.stored(key).map_or(0, |stored| stored.changed_at);
    let mut lagging = clients
        .iter()
        .filter(|client| !client.has_acked(changed_at));
    let nodes =
        recipients(mesh, key).map(|names| BTreeSet::from_iter(names.iter().map(Name::to_string)));
    !lagging.any(|client| {
        nodes
            .as_ref()
            .is_none_or(|nodes| nodes.contains(&client.node))
    })
}

fn has_been_live(entry: &ResourceEntry) -> bool {
    current_condition(entry, "Live").is_some_and(|item| {
        item["status"] == "True" && item["observedGeneration"].as_i64() == entry.metadata.generation
    })
}

fn current_condition(entry: &ResourceEntry, name: &str) -> Option<Value> {
    let data = entry.data.to_value();
    let conditions = data["status"]["conditions"].as_array()?;
    conditions.iter().find(|item| item["type"] == name).cloned()
}

fn route_status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let data = entry.data.to_value();
    let mut by_parent = parent_conditions(key, entry, &data["spec"], context)?;
    if context.excluded.contains(&key.name.namespace) {
        by_parent.retain(|(parent, _)| parent["kind"] != Kind::Service.name());
    }
    let (ours, others) = routes::partition_parent_statuses(&data);
    let desired = by_parent.into_iter().map(|(parent, conditions)| {
        let controller = if routes::is_gateway_parent(parent) {
            GATEWAY_CONTROLLER
        } else {
            CONTROLLER_NAME
        };
        let before = ours.iter().find(|item| item["parentRef"] == *parent);
        let before = before.map_or(&Value::Null, |item| &item["conditions"]);
        let mut conditions = to_json(conditions, before, &entry.metadata, context.now);
        // The API server replaces the list atomically, so preserve other controllers' conditions.
        let foreign = before.as_array().into_iter().flatten();
        let foreign =
            foreign.filter(|item| !ROUTE_CONDITIONS.iter().any(|ours| item["type"] == *ours));
        conditions.extend(foreign.cloned());
        json!({
            "parentRef": parent,
            "controllerName": controller,
            "conditions": conditions,
        })
    });
    let desired: Vec<Value> = desired.collect();
    let differs = ours.iter().copied().ne(&desired);
    differs.then(|| {
        let all = others.into_iter().cloned().chain(desired);
        json!({"parents": all.collect::<Vec<_>>()})
    })
}

/// Returns a route's conditions for each of its parents that belongs to the mesh.
fn parent_conditions<'a>(
    key: &ObjectKey,
    entry: &ResourceEntry,
    spec: &'a Value,
    context: &StatusContext<'_>,
) -> Option<Vec<(&'a Value, Vec<Condition>)>> {
    let parents = routes::mesh_parents(spec, entry.has_gateways);
    Some(match object_status(key, entry, context.state)? {
        ObjectStatus::Committed => {
            let all =
                conditions::route_conditions_with(&mut context.gateways.resolver.borrow_mut(), key);
            let mut all: Vec<(&Value, Vec<Condition>)> = parents.zip(all).collect();
            all.retain(|(_, conditions)| !conditions.is_empty());
            // Only Maille's own proxy serves a Gateway.
            for (parent, conditions) in &mut all {
                if !routes::is_gateway_parent(parent) {
                    conditions.extend(partial_support(key, context));
                } else if let Some(route) = context.state.mesh().parsed(key) {
                    conditions.extend(context.audience.effective(&route, false));
                    conditions.extend(context.audience.protected(&route));
                }
            }
            all
        }
        ObjectStatus::Rejected(reason, message) => {
            let rejected = Condition::failed("Accepted", reason, message);
            let ours = parents.filter(|parent| {
                !routes::is_gateway_parent(parent)
                    || gateway::is_our_parent(parent, &key.name, context)
            });
            ours.map(|parent| (parent, vec![rejected.clone()]))
                .collect()
        }
    })
}

fn resource_status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let (mut conditions, mut retained) = (Vec::new(), None);
    match object_status(key, entry, context.state)? {
        ObjectStatus::Committed => {
            conditions.push(accepted_condition(key, context.state));
            conditions.extend(partial_support(key, context));
            conditions.extend(context.state.mesh().expired_condition(key));
            conditions.extend(context.state.mesh().keys_condition(key));
            conditions.extend(context.state.mesh().peering_conditions(key));
            // Keep `Live` once set: clients may be queried for other objects, and one is always
            // just starting.
            match context.clients.filter(|_| !has_been_live(entry)) {
                Some(clients) => {
                    conditions.push(live(is_acked(context.state.mesh(), key, clients)))
                }
                // The object has already been live.
                None => retained = current_condition(entry, "Live"),
            }
        }
        ObjectStatus::Rejected(reason, message) => {
            conditions.push(Condition::failed("Accepted", reason, message));
        }
    }
    let before = &entry.data.to_value()["status"]["conditions"];
    let mut desired = to_json(conditions, before, &entry.metadata, context.now);
    desired.extend(retained);
    let desired = Value::from(desired);
    (*before != desired).then(|| json!({"conditions": desired}))
}

/// Returns the `Accepted` condition of a committed object, from its references to other objects.
fn accepted_condition(key: &ObjectKey, state: &State) -> Condition {
    let mesh = state.mesh();
    let problems = references::check(mesh, mesh, std::slice::from_ref(key));
    if problems.is_empty() {
        let conflict = mesh.conflicted_condition(key);
        return conflict.unwrap_or_else(|| Condition::ok("Accepted"));
    }
    let messages = problems
        .iter()
        .map(|problem| format!("{}: {}", problem.path, problem.message));
    let message = messages.collect::<Vec<_>>().join("; ");
    Condition::failed("Accepted", "Unfitting", message)
}

/// Returns the conditions that report why the object does not work as written, on some clients or
/// on all. Most changes of pods do not rewrite the status, so `Effective` does not depend on them.
fn partial_support(key: &ObjectKey, context: &StatusContext<'_>) -> Vec<Condition> {
    let object = context.state.mesh().parsed(key);
    object.map_or_else(Vec::new, |object| {
        let mut conditions = context.audience.conditions(&object);
        conditions.extend(context.audience.effective(&object, false));
        conditions
    })
}

fn live(is_live: bool) -> Condition {
    if is_live {
        return Condition {
            reason: "Acknowledged",
            ..Condition::ok("Live")
        };
    }
    let message =
        "some proxies have not acknowledged this change; run `maille proxies` to see which";
    Condition::failed("Live", "Behind", message.to_owned())
}

/// Whether an object was committed.
enum ObjectStatus {
    /// The committed state reflects the object.
    Committed,
    /// The object was not committed, with a reason and a message.
    Rejected(&'static str, String),
}

/// Returns `None` while the outcome is not known.
fn object_status(key: &ObjectKey, entry: &ResourceEntry, state: &State) -> Option<ObjectStatus> {
    if !state.may_sync(key) {
        let message = managed_elsewhere(key.kind());
        return Some(ObjectStatus::Rejected("WrittenElsewhere", message));
    }
    let rejected = |reason, message: String| {
        let suffix = if state.observed().contains_key(key) {
            "; the last accepted version remains in effect"
        } else {
            ""
        };
        Some(ObjectStatus::Rejected(reason, format!("{message}{suffix}")))
    };
    match &entry.outcome {
        ParseOutcome::AwaitingGrants => None,
        ParseOutcome::Foreign => Some(ObjectStatus::Committed),
        ParseOutcome::Accepted(json) => {
            let stored = state.mesh().stored(key);
            // The committed object may be a deleted one of the same name.
            let committed = state.observed().get(key).map(|source| &source.uid);
            let is_same = committed == entry.metadata.uid.as_ref();
            if is_same && stored.is_some_and(|stored| **stored.json == **json) {
                return Some(ObjectStatus::Committed);
            }
            if let Some((path, message)) = state.too_new(key.kind(), json) {
                return rejected("UnsupportedValue", format!("{path}: {message}"));
            }
            if key.kind() != Kind::MeshSettings || state.has_enough_vips(json) {
                return None;
            }
            let message =
                "spec.vipRange: the range has too few free addresses for all services; widen it";
            rejected("AddressesExhausted", message.to_owned())
        }
        ParseOutcome::Rejected(problems) => {
            rejected("UnsupportedValue", messages(problems).join("; "))
        }
    }
}

/// Converts conditions to the API's format. An unchanged one keeps its `lastTransitionTime`.
fn to_json(
    conditions: Vec<Condition>,
    before: &Value,
    metadata: &ResourceMetadata,
    now: &str,
) -> Vec<Value> {
    let before = before.as_array().into_iter().flatten();
    let before: BTreeMap<&str, &Value> = before
        .filter_map(|item| Some((item["type"].as_str()?, item)))
        .collect();
    let values = conditions.into_iter().map(|item| {
        let status = if item.is_true { "True" } else { "False" };
        let same = before
            .get(item.kind)
            .filter(|current| current["status"] == status);
        let since = same.and_then(|current| current["lastTransitionTime"].as_str());
        json!({
            "type": item.kind,
            "status": status,
            "reason": item.reason,
            "message": item.message.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
            "observedGeneration": metadata.generation,
            "lastTransitionTime": since.unwrap_or(now),
        })
    });
    values.collect()
}

#[cfg(test)]
mod tests;
