//! The status of a `BackendTLSPolicy`. Each `ExternalService` that it targets is one ancestor, next
//! to the entries of other controllers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Condition, ObjectStatus, StatusContext, object_status, partial_support, to_json};
use crate::k8s::sync::resource_index::ResourceEntry;
use crate::k8s::translate::routes::{CONTROLLER_NAME, is_external_service};
use crate::model::kinds::external_service::EXTERNAL_GROUP;
use crate::model::references::egress::tls_policy_conditions;
use crate::model::{Kind, ObjectKey};

pub(super) fn status(
    key: &ObjectKey,
    entry: &ResourceEntry,
    context: &StatusContext<'_>,
) -> Option<Value> {
    let outcome = object_status(key, entry, context.state)?;
    let targets = entry.data["spec"]["targetRefs"].as_array();
    let targets = targets.into_iter().flatten();
    let names: BTreeSet<&str> = targets
        .filter(|target| is_external_service(target))
        .filter_map(|target| target["name"].as_str())
        .collect();
    let current = entry.data["status"]["ancestors"].as_array();
    let (ours, others): (Vec<&Value>, Vec<&Value>) = current
        .into_iter()
        .flatten()
        .partition(|item| item["controllerName"] == CONTROLLER_NAME);
    let desired = names.into_iter().map(|name| {
        let conditions = match &outcome {
            ObjectStatus::Committed => {
                let mut all = tls_policy_conditions(context.state.mesh(), &key.name, Some(name));
                all.extend(partial_support(key, context));
                all
            }
            ObjectStatus::Rejected(reason, message) => {
                vec![Condition::failed("Accepted", reason, message.clone())]
            }
        };
        let before = ours.iter().find(|item| item["ancestorRef"]["name"] == name);
        let before = before.map_or(&Value::Null, |item| &item["conditions"]);
        let kind = Kind::ExternalService.name();
        json!({
            "ancestorRef": {"group": EXTERNAL_GROUP, "kind": kind, "name": name},
            "controllerName": CONTROLLER_NAME,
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
