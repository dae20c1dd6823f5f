//! The state that a change in Kubernetes would lead to, for the admission webhook and for
//! previews. Pure.

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DynamicObject, ObjectMeta};
use serde::Deserialize;
use serde_json::{Value, json};

use super::sync::pending::ObservedItem;
use super::sync::resource_index::{ResourceIndex, mesh_metadata, object_key};
use super::translate;
use super::translate::endpoint_slices::SliceIndex;
use super::translate::reference_grant::{GATEWAY_API, ReferenceGrants};
use super::translate::routes::{RouteOutcome, apply_grants};
use controller_model::command::{PutObject, WriteObjects};
use controller_model::kinds::{NamespaceSpec, Object};
use controller_model::limits::MAX_OBJECT_BYTES;
use controller_model::{
    AnyObject, Command, Instance, K8sSource, Kind, ManagedBy, MeshMode, Observe, ObservedObject,
    State,
};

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
                labels: translate::labels(&metadata).into(),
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
        _ => add_object(&mut batch, object, new.is_null())?,
    }
    Some(state.dry_run("", Command::Observe(batch)).0)
}

/// Returns the state once some pods have been replaced by pods without a proxy.
pub fn predict_opt_out<'a>(state: &State, pods: impl Iterator<Item = &'a Instance>) -> State {
    let unmeshed = pods.map(|pod| Instance {
        mesh: MeshMode::None as i32,
        ..pod.clone()
    });
    let batch = Observe {
        term: u64::MAX,
        pods: unmeshed.collect(),
        ..Observe::default()
    };
    state.dry_run("", Command::Observe(batch)).0
}

/// Returns the batch that the sync would commit after `kubectl apply` of a write's objects at
/// `now`, in RFC 3339. Returns `None` unless Kubernetes manages one of them, and may manage all.
pub fn predict_batch(write: &WriteObjects, state: &State, now: &str) -> Option<Observe> {
    let keys = || write.puts.iter().map(|put| &put.key);
    let is_managed = keys().any(|key| state.manager_of(key) == Some(ManagedBy::Kubernetes));
    if !is_managed || !keys().all(|key| state.may_sync(key)) {
        return None;
    }
    let grants = known_grants(write, state);
    let observe = |PutObject { key, json, .. }: &PutObject| {
        let mut value: Value = serde_json::from_str(json).ok()?;
        let stored = state.mesh().stored(key);
        let stored = stored.and_then(|it| serde_json::from_str::<Value>(it.json).ok());
        // The API server sets these, and an edit keeps them.
        for (parent, field) in [("metadata", "creationTimestamp"), ("spec", "clusterIPs")] {
            if let Some(kept) = stored.as_ref().and_then(|it| it[parent].get(field)) {
                value[parent][field] = kept.clone();
            }
        }
        if stored.is_none() && (key.kind().is_route() || key.kind().is_ranked_policy()) {
            value["metadata"]["creationTimestamp"] = now.into();
        }
        let mut object = AnyObject::from_json(key.kind(), &value.to_string()).ok()?;
        if let RouteOutcome::Accepted(route) = apply_grants(object.clone(), &grants) {
            object = route;
        }
        let uid = state.observed().get(key).map(|it| it.uid.clone());
        Some(ObservedObject {
            key: key.clone(),
            json: object.to_json(),
            source: K8sSource {
                uid: uid.unwrap_or_default(),
                version: u64::MAX,
            },
            manager: String::new(),
        })
    };
    Some(Observe {
        term: u64::MAX,
        objects: write.puts.iter().map(observe).collect::<Option<_>>()?,
        ..Observe::default()
    })
}

/// Returns the grants of the mesh and of a write. The mesh stores none if gateways are disabled, so
/// the backends that a written route may use already count as granted too.
fn known_grants(write: &WriteObjects, state: &State) -> ReferenceGrants {
    let (mesh, mut grants) = (state.mesh(), ReferenceGrants::default());
    let stored = mesh.list_stored(Kind::ReferenceGrant);
    let written = write
        .puts
        .iter()
        .filter(|put| put.key.kind() == Kind::ReferenceGrant);
    let texts = stored
        .iter()
        .map(|(_, it)| &**it.json)
        .chain(written.map(|put| &*put.json));
    let mut values = Vec::from_iter(texts.filter_map(|it| serde_json::from_str::<Value>(it).ok()));
    for route in write
        .puts
        .iter()
        .map(|put| &put.key)
        .filter(|_| stored.is_empty())
    {
        let usable = mesh
            .backends_of(route)
            .into_iter()
            .filter(|(.., it)| it.refused.is_none());
        values.extend(usable.map(|(.., backend)| {
            let service = backend.service(&route.name);
            let from = json!({"group": GATEWAY_API, "kind": route.kind().name(), "namespace": route.name.namespace});
            json!({
                "metadata": {"namespace": service.namespace, "name": format!("{route} {service}")},
                "spec": {"from": [from], "to": [{"kind": "Service", "name": service.name}]},
            })
        }));
    }
    let objects = values
        .iter()
        .filter_map(|it| DynamicObject::deserialize(it).ok());
    grants.apply_list(objects.collect());
    grants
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

fn add_object(batch: &mut Observe, raw: &Value, is_deleted: bool) -> Option<()> {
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
        let labels = |labels: Value| {
            let map: std::collections::BTreeMap<String, String> =
                serde_json::from_value(labels).unwrap();
            controller_model::Labels::from(map)
        };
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
