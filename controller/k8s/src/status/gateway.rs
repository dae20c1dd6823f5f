//! The status of a Gateway and of a ListenerSet. It is written as a merge patch, in which null
//! removes a field.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::{Condition, ObjectStatus, StatusContext, object_status, to_json};
use crate::gateways::deployed::{DeployedGateway, DeployedGateways};
use crate::sync::resource_index::ResourceEntry;
use crate::translate::reference_grant::GATEWAY_API;
use controller_model::gateway::{ResolvedGateway, Resolver};
use controller_model::{Kind, Mesh, Name, ObjectKey, State};

/// The state of the Gateways during one round. Each is resolved at most once.
pub(super) struct GatewayContext<'a> {
    pub(super) resolver: RefCell<Resolver<'a>>,
    /// The number of routes of each listener, by Gateway and listener ID.
    attached_routes: RefCell<BTreeMap<Name, BTreeMap<String, usize>>>,
    /// `None` until the provisioner's first round.
    deployed: Option<DeployedGateways>,
}

impl<'a> GatewayContext<'a> {
    pub(super) fn new(mesh: &'a Mesh, deployed: Option<DeployedGateways>) -> Self {
        Self {
            resolver: RefCell::new(Resolver::new(mesh)),
            attached_routes: RefCell::default(),
            deployed,
        }
    }

    /// Returns a Gateway of ours, once the provisioner has seen it and not only a predecessor of
    /// the same name.
    fn gateway(
        &self,
        name: &Name,
        state: &State,
    ) -> Option<(Arc<ResolvedGateway>, &DeployedGateway)> {
        let key = ObjectKey::new(Kind::Gateway, name.clone());
        let uid = &state.observed().get(&key)?.uid;
        let deployed = self.deployed.as_ref()?.get(name);
        let deployed = deployed.filter(|deployed| deployed.uid == *uid)?;
        let gateway = self.resolver.borrow_mut().gateway(name)?;
        Some((gateway, deployed))
    }
}

pub(super) fn gateway_status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let spec = &entry.data.to_value()["spec"];
    let class = spec["gatewayClassName"].as_str()?;
    if !context.state.mesh().is_our_class(class) {
        return None;
    }
    if let ObjectStatus::Rejected(_, message) = object_status(key, entry, context.state)? {
        return rejected_status(&message, entry, context);
    }
    let (gateway, deployed) = context.gateways.gateway(&key.name, context.state)?;
    let conditions = with_problem(&gateway.conditions, deployed.problem.as_ref());
    let before = &entry.data.to_value()["status"]["conditions"];
    let has_addresses = gateway.is_accepted && !deployed.addresses.is_empty();
    let allows_sets = !spec["allowedListeners"].is_null();
    let desired = json!({
        "conditions": merged_conditions(conditions, before, entry, context),
        "addresses": has_addresses.then_some(&deployed.addresses),
        "listeners": listener_statuses(key, &gateway, entry, context),
        "attachedListenerSets": allows_sets.then(|| gateway.attached_listener_sets()),
    });
    changed_status(entry, desired)
}

pub(super) fn listener_set_status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let parent = referenced_name(&entry.data.to_value()["spec"]["parentRef"], &key.name)?;
    let (gateway, deployed) = context.gateways.gateway(&parent, context.state)?;
    if let ObjectStatus::Rejected(_, message) = object_status(key, entry, context.state)? {
        return rejected_status(&message, entry, context);
    }
    let mut sets = gateway.listener_sets.iter();
    let set = sets.find(|set| set.name == key.name)?;
    let problem = deployed.problem.as_ref();
    let problem = problem.map(|_| ("Pending", format!("Gateway {parent} is not programmed")));
    let conditions = with_problem(&set.conditions, problem.as_ref());
    let before = &entry.data.to_value()["status"]["conditions"];
    let desired = json!({
        "conditions": merged_conditions(conditions, before, entry, context),
        "listeners": listener_statuses(key, &gateway, entry, context),
    });
    changed_status(entry, desired)
}

/// Whether an entry of a route's `parentRefs` is a Gateway of ours, or a ListenerSet of one.
pub(super) fn is_our_parent(parent: &Value, route: &Name, context: &StatusContext<'_>) -> bool {
    let name = referenced_name(parent, route);
    let gateway = if parent["kind"] == Kind::ListenerSet.name() {
        name.and_then(|name| {
            let set = context.state.mesh().listener_sets().get(&name)?;
            Some(set.object.spec.gateway(&name))
        })
    } else {
        name
    };
    let mut resolver = context.gateways.resolver.borrow_mut();
    gateway.is_some_and(|name| resolver.gateway(&name).is_some())
}

/// Returns the object that a parent reference in `referrer` names.
fn referenced_name(reference: &Value, referrer: &Name) -> Option<Name> {
    let namespace = reference["namespace"].as_str();
    let namespace = namespace.unwrap_or(&referrer.namespace);
    Some(Name::new(namespace, reference["name"].as_str()?))
}

/// Returns the conditions, with a true `Programmed` replaced if there is a problem.
fn with_problem(
    conditions: &[Condition],
    problem: Option<&(&'static str, String)>,
) -> Vec<Condition> {
    let replaced = conditions.iter().map(|condition| match problem {
        Some((reason, message)) if condition.kind == "Programmed" && condition.is_true => {
            Condition::failed("Programmed", reason, message.clone())
        }
        _ => condition.clone(),
    });
    replaced.collect()
}

/// Returns `status.listeners` of a Gateway or a ListenerSet, or `None` if it has no entries.
fn listener_statuses(
    owner: &ObjectKey,
    gateway: &ResolvedGateway,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Vec<Value>> {
    let mut attached = context.gateways.attached_routes.borrow_mut();
    let attached = attached.entry(gateway.name.clone());
    let attached = attached.or_insert_with(|| gateway.attached_routes(context.state.mesh()));
    let data = entry.data.to_value();
    let current = data["status"]["listeners"].as_array();
    let statuses = gateway.listeners_of(owner).iter().map(|listener| {
        let mut current = current.into_iter().flatten();
        let before = current.find(|item| item["name"] == listener.name.as_str());
        let before = before.map_or(&Value::Null, |item| &item["conditions"]);
        let kinds = listener.supported_kinds.iter();
        let kinds = kinds.map(|kind| json!({"group": GATEWAY_API, "kind": kind.name()}));
        json!({
            "name": listener.name,
            "supportedKinds": kinds.collect::<Vec<_>>(),
            "attachedRoutes": attached.get(&listener.id).copied().unwrap_or(0),
            "conditions": merged_conditions(listener.conditions.clone(), before, entry, context),
        })
    });
    let statuses: Vec<Value> = statuses.collect();
    (!statuses.is_empty()).then_some(statuses)
}

/// Returns the status of an object that was not committed.
fn rejected_status(
    message: &str,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let conditions = vec![
        rejection("Accepted", message),
        rejection("Programmed", message),
    ];
    let before = &entry.data.to_value()["status"]["conditions"];
    let conditions = merged_conditions(conditions, before, entry, context);
    changed_status(entry, json!({"conditions": conditions}))
}

pub(super) fn rejection(kind: &'static str, message: &str) -> Condition {
    Condition::failed(kind, "Invalid", message.to_owned())
}

/// Converts conditions, and keeps those of other controllers, whose types have a domain prefix.
pub(super) fn merged_conditions(
    conditions: Vec<Condition>,
    before: &Value,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Vec<Value> {
    let mut merged = to_json(conditions, before, &entry.metadata, context.now);
    let foreign = before.as_array().into_iter().flatten();
    let foreign =
        foreign.filter(|item| item["type"].as_str().is_some_and(|kind| kind.contains('/')));
    merged.extend(foreign.cloned());
    merged
}

/// Returns `desired` if any of its fields differs from the current status.
pub(super) fn changed_status(entry: &ResourceEntry, desired: Value) -> Option<Value> {
    let current = &entry.data.to_value()["status"];
    let differs = desired.as_object().is_some_and(|fields| {
        let mut fields = fields.iter();
        fields.any(|(field, value)| current[field] != *value)
    });
    differs.then_some(desired)
}
