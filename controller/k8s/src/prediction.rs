//! The state that a change in Kubernetes would lead to, for the admission webhook. Pure.

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DynamicObject, ObjectMeta};
use serde::Deserialize;
use serde_json::Value;
use xds_api::node::PROTECTION_LEVEL;

use super::sync::pending::ObservedItem;
use super::sync::resource_index::{ResourceIndex, mesh_metadata, object_key};
use super::translate;
use super::translate::endpoint_slices::SliceIndex;
use super::translate::reference_grant::ReferenceGrants;
use controller_model::kinds::{NamespaceSpec, Object};
use controller_model::limits::MAX_OBJECT_BYTES;
use controller_model::{Command, Instance, Kind, Observe, ObservedObject, State};

/// Returns the state once `old` has become `new`, of which one is null for a creation or a
/// deletion. Returns `None` if the mesh would not change.
pub fn predict(old: &Value, new: &Value, state: &State) -> Option<State> {
    let mut new = new.clone();
    if let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut) {
        // The API server has not assigned the next version yet.
        metadata.insert("resourceVersion".to_owned(), u64::MAX.to_string().into());
        metadata.entry("uid").or_insert_with(|| "".into());
    }
    let object = if new.is_null() { old } else { &new };
    let mut batch = Observe {
        // No leader has synced in a later term.
        term: u64::MAX,
        ..Observe::default()
    };
    match object["kind"].as_str()? {
        "Pod" => {
            let metadata = core::Pod::deserialize(&new).ok()?.metadata;
            batch.pods.push(Instance {
                labels: translate::labels(&metadata),
                ..state.mesh().instance(&translate::name(&metadata)?)?.clone()
            });
        }
        "EndpointSlice" => {
            let mut index = SliceIndex::default();
            let old = EndpointSlice::deserialize(old).unwrap_or_default();
            index.put(&old);
            let (listed, removed) = match EndpointSlice::deserialize(&new) {
                Ok(new) => index.put(&new),
                Err(_) => (Vec::new(), index.remove(&old)),
            };
            batch.pods = listed;
            batch.deleted_pods.extend(removed);
        }
        "Deployment" | "StatefulSet" | "DaemonSet" => {
            batch.pods = relabelled_pods(old, &new, state)?
        }
        _ => add_object(&mut batch, object, new.is_null(), state)?,
    }
    Some(state.dry_run("", Command::Observe(batch)).0)
}

/// Returns the running pods of a workload, with the labels of its new template.
fn relabelled_pods(old: &Value, new: &Value, state: &State) -> Option<Vec<Instance>> {
    let labels = |workload: &Value| {
        let metadata = ObjectMeta::deserialize(&workload["spec"]["template"]["metadata"]).ok()?;
        Some(translate::labels(&metadata)).filter(|it| !it.is_empty())
    };
    let (mesh, former, current) = (state.mesh(), labels(old)?, labels(new)?);
    let names = mesh.select(old["metadata"]["namespace"].as_str()?, &former);
    let pods = names.iter().filter_map(|name| {
        let mut pod = mesh
            .instance(name)
            .filter(|it| it.source.is_some())?
            .clone();
        pod.labels.retain(|key, _| !former.contains_key(key));
        pod.labels.extend(current.clone());
        Some(pod)
    });
    Some(pods.collect())
}

fn add_object(batch: &mut Observe, raw: &Value, is_deleted: bool, state: &State) -> Option<()> {
    let group = |version: &str| version.split_once('/').map(|(group, _)| group.to_owned());
    let raw_group = group(raw["apiVersion"].as_str()?);
    let is_kind =
        |kind: &Kind| raw["kind"] == kind.name() && group(kind.api_version()) == raw_group;
    let kind = Kind::ALL.into_iter().find(is_kind)?;
    let object = DynamicObject::deserialize(raw).ok()?;
    let key = object_key(kind, &object.metadata);
    let observed = match kind {
        _ if is_deleted => None,
        _ if raw["spec"].to_string().len() > MAX_OBJECT_BYTES => return None,
        Kind::Service => translate::service(&core::Service::deserialize(raw).ok()?),
        Kind::Namespace => {
            let (metadata, spec) = (mesh_metadata(&key, &object.metadata), NamespaceSpec {});
            Some(ObservedObject {
                key: key.clone(),
                json: Object { metadata, spec }.to_json(),
                source: translate::source(&object.metadata)?,
                manager: String::new(),
            })
        }
        _ => {
            let mut index = ResourceIndex::default();
            // If gateways are disabled, the mesh has no Gateway that a route could attach to.
            index.has_gateways = true;
            index.is_protected = state.mesh().level() >= PROTECTION_LEVEL;
            // No policy is enforced by a backend that needs a grant.
            index.update_grants(ReferenceGrants::mark_unavailable);
            match index.put(kind, object) {
                Ok(ObservedItem::Object(object)) => Some(object),
                // The last accepted version stays in effect.
                Ok(_) => return None,
                Err(_) => None,
            }
        }
    };
    match observed {
        Some(object) => batch.objects.push(object),
        None => batch.deleted_objects.push(key),
    }
    Some(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use controller_model::K8sSource;
    use controller_model::testing::{TestLog, instance};

    #[test]
    fn a_template_relabels_its_pods_and_keeps_their_other_labels() {
        let labels = |labels: Value| serde_json::from_value(labels).unwrap();
        let pod = |name: &str, app: &str| Instance {
            labels: labels(json!({"app": app, "track": "stable", "hash": "1"})),
            source: Some(K8sSource {
                uid: name.to_owned(),
                version: 1,
            }),
            ..instance(name, 1)
        };
        let mut log = TestLog::new();
        log.run(Command::Observe(Observe {
            namespaces: vec!["default".to_owned()],
            pods: vec![pod("api-1", "api"), pod("web-1", "web")],
            ..Observe::default()
        }));
        let deployment = |labels: Value| {
            let spec = json!({"template": {"metadata": {"labels": labels}}});
            json!({"kind": "Deployment", "metadata": {"namespace": "default"}, "spec": spec})
        };
        let old = deployment(json!({"app": "web", "track": "stable"}));
        let after = predict(&old, &deployment(json!({"app": "web"})), &log.state).unwrap();
        let pods = after.mesh().instances().values();
        assert_eq!(
            Vec::from_iter(pods.map(|it| it.instance.labels.clone())),
            [
                pod("api-1", "api").labels,
                labels(json!({"app": "web", "hash": "1"}))
            ]
        );
    }
}
