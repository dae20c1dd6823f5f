//! The status of a `BackendTLSPolicy`. Its ancestors are the `ExternalService`s that it targets and
//! the Gateways that route to its Services, next to the entries of other controllers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Condition, ObjectStatus, StatusContext, object_status, partial_support, to_json};
use crate::sync::resource_index::ResourceEntry;
use crate::translate::reference_grant::GATEWAY_API;
use crate::translate::routes::{CONTROLLER_NAME, is_external_service, is_own_status};
use controller_model::gateway::{CONTROLLER_NAME as GATEWAY_CONTROLLER, tls_policy_ancestors};
use controller_model::kinds::external_service::EXTERNAL_GROUP;
use controller_model::references::egress::tls_policy_conditions;
use controller_model::{Kind, ObjectKey};

/// Gateway API's limit on `status.ancestors`.
const MAX_ANCESTORS: usize = 16;

/// An entry of `status.ancestors`.
struct Ancestor {
    reference: Value,
    controller: &'static str,
    conditions: Vec<Condition>,
}

pub(super) fn status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let outcome = object_status(key, entry, context.state)?;
    let data = entry.data.to_value();
    let current = data["status"]["ancestors"].as_array();
    let (ours, others): (Vec<&Value>, Vec<&Value>) = current
        .into_iter()
        .flatten()
        .partition(|item| is_own_status(item));
    let ancestors = ancestors(key, entry, context).into_iter();
    let ancestors = ancestors.take(MAX_ANCESTORS.saturating_sub(others.len()));
    let desired = ancestors.map(|ancestor| {
        let conditions = match &outcome {
            ObjectStatus::Committed => ancestor.conditions,
            ObjectStatus::Rejected(reason, message) => {
                vec![Condition::failed("Accepted", reason, message.clone())]
            }
        };
        let before = ours
            .iter()
            .find(|item| item["ancestorRef"] == ancestor.reference);
        let before = before.map_or(&Value::Null, |item| &item["conditions"]);
        json!({
            "ancestorRef": ancestor.reference,
            "controllerName": ancestor.controller,
            "conditions": to_json(conditions, before, &entry.metadata, context.now),
        })
    });
    let desired: Vec<Value> = desired.collect();
    let differs = ours.iter().copied().ne(&desired);
    differs.then(|| {
        let all = others.into_iter().cloned().chain(desired);
        json!({"ancestors": all.collect::<Vec<_>>()})
    })
}

/// Returns the ancestors, with the conditions of the committed policy.
fn ancestors(key: &ObjectKey, entry: &ResourceEntry, context: &StatusContext<'_>) -> Vec<Ancestor> {
    let mesh = context.state.mesh();
    let data = entry.data.to_value();
    let targets = data["spec"]["targetRefs"].as_array();
    let targets = targets.into_iter().flatten();
    let names: BTreeSet<&str> = targets
        .filter(|target| is_external_service(target))
        .filter_map(|target| target["name"].as_str())
        .collect();
    let external = names.into_iter().map(|name| {
        let mut conditions = tls_policy_conditions(mesh, &key.name, Some(name));
        conditions.extend(partial_support(key, context));
        let kind = Kind::ExternalService.name();
        Ancestor {
            reference: json!({"group": EXTERNAL_GROUP, "kind": kind, "name": name}),
            controller: CONTROLLER_NAME,
            conditions,
        }
    });
    let gateways = tls_policy_ancestors(mesh, &key.name).into_iter();
    let gateways = gateways.map(|(gateway, conditions)| Ancestor {
        reference: json!({
            "group": GATEWAY_API,
            "kind": Kind::Gateway.name(),
            "namespace": gateway.namespace,
            "name": gateway.name,
        }),
        controller: GATEWAY_CONTROLLER,
        conditions,
    });
    external.chain(gateways).collect()
}
