//! Index of the Kubernetes custom resources that configure the mesh, with their parse results.
//! Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DynamicObject, TypeMeta};
use serde_json::Value;

use super::compact::CompactJson;
use super::pending::{ItemKey, ObservedItem};
use super::resource_metadata::ResourceMetadata;
use crate::translate;
use crate::translate::reference_grant::ReferenceGrants;
use crate::translate::routes::{self, RouteOutcome, invalid_regexes};
use controller_model::kinds::Metadata;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::limits::MAX_OBJECT_BYTES;
use controller_model::manifest::node::Position;
use controller_model::manifest::{ManifestProblem, value};
use controller_model::{AnyObject, Kind, Mesh, Name, ObjectKey, ObservedObject, State};

/// All resources, by their key in the mesh. Cheap to clone.
pub(crate) type ResourceEntries = OrdMap<ObjectKey, Arc<ResourceEntry>>;

/// A resource as Kubernetes stores it.
#[derive(Debug)]
pub(crate) struct ResourceEntry {
    /// The API version in which it was read.
    pub(crate) api_version: Option<String>,
    pub(crate) metadata: ResourceMetadata,
    /// `spec`, `status` and all other fields.
    pub(crate) data: CompactJson,
    pub(crate) outcome: ParseOutcome,
    /// Whether it was parsed with its references to Gateways.
    pub(crate) has_gateways: bool,
}

impl ResourceEntry {
    fn to_object(&self, key: &ObjectKey) -> DynamicObject {
        DynamicObject {
            types: self.api_version.clone().map(|api_version| TypeMeta {
                api_version,
                kind: key.kind().name().to_owned(),
            }),
            metadata: self.metadata.to_object_meta(key),
            data: self.data.to_value(),
        }
    }
}

/// Entries are immutable, and shared between the versions of [`ResourceEntries`].
impl PartialEq for ResourceEntry {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

/// The result of parsing a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParseOutcome {
    /// Accepted, as this JSON.
    Accepted(Arc<str>),
    /// Invalid. The last accepted version stays in effect.
    Rejected(Vec<ManifestProblem>),
    /// Undecided until the ReferenceGrants have been listed.
    AwaitingGrants,
    /// Not for the mesh, but its status still has the mesh's entries.
    Foreign,
}

/// A resource that is parsed but not stored yet.
#[derive(Debug)]
struct EvaluatedResource {
    key: ObjectKey,
    /// `None` if it needs no status.
    entry: Option<Arc<ResourceEntry>>,
    /// `None` if it does not concern the mesh.
    item: Option<ObservedItem>,
}

/// The resources of a list that is not complete yet.
#[derive(Debug, Default)]
struct PartialList {
    resources: Vec<EvaluatedResource>,
    /// The number of resources that were parsed before the grants last changed.
    outdated: usize,
}

/// The resources and the ReferenceGrants that apply to them.
#[derive(Debug, Default)]
pub(crate) struct ResourceIndex {
    entries: ResourceEntries,
    lists: BTreeMap<Kind, PartialList>,
    grants: ReferenceGrants,
    /// Whether the grants have changed since the routes were last evaluated.
    grants_changed: bool,
    /// Whether routes with Gateway parents, and BackendTLSPolicies of Services, concern the mesh.
    pub(crate) has_gateways: bool,
    /// Whether the grants must be applied to the committed versions of rejected routes.
    has_stale_routes: bool,
    /// A recent version of the mesh, whose JSON the unchanged resources share.
    pub(crate) committed: Mesh,
}

impl ResourceIndex {
    pub(crate) fn entries(&self) -> &ResourceEntries {
        &self.entries
    }

    /// Starts a list of a kind, and discards an unfinished one.
    pub(crate) fn start_list(&mut self, kind: Kind) {
        self.lists.remove(&kind);
    }

    /// Parses a resource of a list. Parsing a large list only at its end would take seconds, during
    /// which no pod could change.
    pub(crate) fn add_listed(&mut self, kind: Kind, object: DynamicObject) {
        let resource = self.evaluate(kind, object);
        self.lists.entry(kind).or_default().resources.push(resource);
    }

    /// Replaces all resources of a kind with the listed ones. Returns those that concern the mesh.
    pub(crate) fn end_list(&mut self, kind: Kind) -> Vec<ObservedItem> {
        let others = self.entries.iter().filter(|(key, _)| key.kind() != kind);
        self.entries = others
            .map(|(key, entry)| (key.clone(), Arc::clone(entry)))
            .collect();
        let list = self.lists.remove(&kind).unwrap_or_default();
        let mut items = Vec::new();
        for (position, mut resource) in list.resources.into_iter().enumerate() {
            if position < list.outdated
                && let Some(entry) = &resource.entry
                && self.needs_reevaluation(kind, &entry.outcome)
            {
                resource = self.evaluate(kind, entry.to_object(&resource.key));
            }
            items.extend(self.store(resource));
        }
        items
    }

    /// Stores a new or changed resource. Returns its key as the error if it does not concern the
    /// mesh.
    pub(crate) fn put(
        &mut self,
        kind: Kind,
        object: DynamicObject,
    ) -> Result<ObservedItem, ItemKey> {
        let resource = self.evaluate(kind, object);
        self.store(resource)
    }

    fn store(&mut self, resource: EvaluatedResource) -> Result<ObservedItem, ItemKey> {
        let EvaluatedResource { key, entry, item } = resource;
        match entry {
            Some(entry) => {
                self.has_stale_routes |=
                    key.kind().is_route() && matches!(entry.outcome, ParseOutcome::Rejected(_));
                self.entries.insert(key.clone(), entry);
            }
            None => drop(self.entries.remove(&key)),
        }
        item.ok_or(ItemKey::Object(key))
    }

    fn evaluate(&self, kind: Kind, object: DynamicObject) -> EvaluatedResource {
        let key = object_key(kind, &object.metadata);
        let (item, outcome) = match self.parse(&key, &object) {
            Some((item, outcome)) => (Some(item), outcome),
            None if routes::partition_parent_statuses(&object.data).0.is_empty() => {
                return EvaluatedResource {
                    key,
                    entry: None,
                    item: None,
                };
            }
            None => (None, ParseOutcome::Foreign),
        };
        let entry = ResourceEntry {
            api_version: object.types.map(|types| types.api_version),
            metadata: object.metadata.into(),
            data: CompactJson::new(&object.data),
            outcome,
            has_gateways: self.has_gateways,
        };
        EvaluatedResource {
            key,
            entry: Some(entry.into()),
            item,
        }
    }

    pub(crate) fn remove(&mut self, kind: Kind, object: &DynamicObject) -> ItemKey {
        let key = object_key(kind, &object.metadata);
        self.entries.remove(&key);
        ItemKey::Object(key)
    }

    /// Updates the grants. Call `reevaluate_routes` for the effect on routes.
    pub(crate) fn update_grants(&mut self, change: impl FnOnce(&mut ReferenceGrants)) {
        change(&mut self.grants);
        self.grants_changed = true;
        self.has_stale_routes = true;
        for list in self.lists.values_mut() {
            list.outdated = list.resources.len();
        }
    }

    /// Re-parses and returns only the routes that changed grants affect, because any user with
    /// write access to one namespace can change grants constantly.
    pub(crate) fn reevaluate_routes(&mut self) -> Vec<ObservedItem> {
        if !std::mem::take(&mut self.grants_changed) {
            return Vec::new();
        }
        let routes = self.entries.iter();
        let routes =
            routes.filter(|(key, entry)| self.needs_reevaluation(key.kind(), &entry.outcome));
        let routes: Vec<_> = routes
            .map(|(key, entry)| (key.clone(), Arc::clone(entry)))
            .collect();
        let items = routes
            .into_iter()
            .map(|(key, entry)| self.put(key.kind(), entry.to_object(&key)));
        items.filter_map(Result::ok).collect()
    }

    /// Applies the current grants to the committed versions that stay in effect for rejected
    /// routes. The error is the key of a route that must be deleted, because it would be too large.
    pub(crate) fn reevaluate_rejected_routes(
        &mut self,
        state: &State,
    ) -> Vec<Result<ObservedItem, ItemKey>> {
        if !std::mem::take(&mut self.has_stale_routes) {
            return Vec::new();
        }
        let reevaluate = |key: &ObjectKey, entry: &ResourceEntry| {
            let source = state.observed().get(key);
            let source = source.filter(|it| entry.metadata.uid.as_ref() == Some(&it.uid))?;
            let outcome = routes::apply_grants(state.mesh().parsed(key)?, &self.grants);
            let RouteOutcome::Accepted(route) = outcome else {
                return None;
            };
            let object = ObservedObject {
                key: key.clone(),
                json: route.to_json(),
                source: source.clone(),
                manager: String::new(),
            };
            Some(match object.json.len() {
                ..=MAX_OBJECT_BYTES => Ok(ObservedItem::Object(object)),
                _ => Err(ItemKey::Object(object.key)),
            })
        };
        let rejected = self.entries.iter().filter(|(key, entry)| {
            key.kind().is_route() && matches!(entry.outcome, ParseOutcome::Rejected(_))
        });
        let changes = rejected.filter_map(|(key, entry)| reevaluate(key, entry));
        changes.collect()
    }

    /// Whether the current grants may change a route.
    fn needs_reevaluation(&self, kind: Kind, outcome: &ParseOutcome) -> bool {
        match outcome {
            ParseOutcome::Accepted(json) if kind.is_route() => {
                let object = AnyObject::from_json(kind, json);
                let route = object.map(|object| routes::apply_grants(object, &self.grants));
                !matches!(route, Ok(RouteOutcome::Accepted(object)) if *object.to_json() == **json)
            }
            ParseOutcome::AwaitingGrants => true,
            ParseOutcome::Accepted(_) | ParseOutcome::Rejected(_) | ParseOutcome::Foreign => false,
        }
    }

    /// Parses a resource. Returns `None` if it does not concern the mesh.
    fn parse(
        &self,
        key: &ObjectKey,
        object: &DynamicObject,
    ) -> Option<(ObservedItem, ParseOutcome)> {
        let source = translate::source(&object.metadata)?;
        let metadata = mesh_metadata(key, &object.metadata);
        let (kind, spec) = (key.kind(), &object.data["spec"]);
        let mut targets = spec["targetRefs"].as_array().into_iter().flatten();
        let is_for_mesh = |target: &Value| {
            routes::is_external_service(target)
                || (self.has_gateways && target["kind"] == "Service")
        };
        if kind == Kind::BackendTlsPolicy && !targets.any(is_for_mesh) {
            return None;
        }
        let parsed = if kind.is_route() {
            let parse = |spec: &Value| {
                routes::parse(kind, &metadata, spec, &self.grants, self.has_gateways)
            };
            let mut outcome = parse(spec);
            if let RouteOutcome::Rejected(problems) = &outcome
                && let Some(blocking) = invalid_regexes::block(spec, problems, parse)
            {
                outcome = blocking;
            }
            match outcome {
                RouteOutcome::Foreign => return None,
                RouteOutcome::Accepted(object) => Ok(object),
                RouteOutcome::Rejected(problems) => Err(ParseOutcome::Rejected(problems)),
                RouteOutcome::AwaitingGrants => Err(ParseOutcome::AwaitingGrants),
            }
        } else {
            let mut result = value::read(kind, &metadata, spec);
            let object = result.objects.pop().map(|parsed| parsed.object);
            object.ok_or(ParseOutcome::Rejected(result.problems))
        };
        let serialized = parsed.and_then(|object| {
            let json = object.to_json();
            // Rejection reasons can make a route much larger than its source, and a batch must fit
            // in the log.
            match json.len() {
                ..=MAX_OBJECT_BYTES => Ok(json),
                bytes => Err(ParseOutcome::Rejected(vec![ManifestProblem {
                    file: String::new(),
                    position: Position::default(),
                    path: "spec".to_owned(),
                    message: too_large(bytes),
                }])),
            }
        });
        // The last accepted version of a grant may permit what this one does not.
        if kind == Kind::ReferenceGrant && serialized.is_err() {
            return None;
        }
        Some(match serialized {
            Ok(json) => {
                let outcome = ParseOutcome::Accepted(match self.committed.stored(key) {
                    Some(stored) if **stored.json == *json => Arc::clone(stored.json),
                    _ => json.as_str().into(),
                });
                let key = key.clone();
                let manager = translate::manager(&object.metadata);
                let object = ObservedObject {
                    key,
                    json,
                    source,
                    manager,
                };
                (ObservedItem::Object(object), outcome)
            }
            Err(outcome) => {
                let (key, uid) = (key.clone(), source.uid);
                (ObservedItem::Unreadable { key, uid }, outcome)
            }
        })
    }
}

/// Returns a resource's key in the mesh. Cluster-scoped kinds are stored under one namespace.
pub(crate) fn object_key(kind: Kind, metadata: &ObjectMeta) -> ObjectKey {
    let namespace = if kind.is_cluster_scoped() {
        SETTINGS_NAMESPACE.to_owned()
    } else {
        metadata.namespace.clone().unwrap_or_default()
    };
    let name = metadata.name.clone().unwrap_or_default();
    ObjectKey::new(kind, Name::new(namespace, name))
}

/// Converts metadata. Drops annotations, which are large and unused.
pub(crate) fn mesh_metadata(key: &ObjectKey, metadata: &ObjectMeta) -> Metadata {
    let created = metadata.creation_timestamp.as_ref();
    let created = created.map(|time| time.0.to_string());
    let kind = key.kind();
    let is_ordered = kind.is_route()
        || kind.is_ranked_policy()
        || matches!(kind, Kind::ListenerSet | Kind::ServiceExport);
    Metadata {
        name: key.name.name.clone(),
        namespace: key.name.namespace.clone(),
        labels: metadata.labels.clone().unwrap_or_default(),
        // Only these kinds are ordered by age.
        creation_timestamp: created.filter(|_| is_ordered),
        ..Metadata::default()
    }
}

/// Formats each problem as `<path>: <message>`.
pub(crate) fn messages(problems: &[ManifestProblem]) -> Vec<String> {
    let texts = problems.iter();
    texts
        .map(|problem| format!("{}: {}", problem.path, problem.message))
        .collect()
}

/// Returns the rejection message for an oversized object.
pub(crate) fn too_large(bytes: usize) -> String {
    format!(
        "the object has {bytes} bytes, but the limit is {MAX_OBJECT_BYTES}; split it into smaller objects"
    )
}

/// Returns the rejection message for an object whose kind is managed with `maille apply`.
pub(crate) fn managed_elsewhere(kind: Kind) -> String {
    let subject = match kind {
        Kind::MeshSettings => "MeshSettings are".to_owned(),
        _ if kind.is_cluster_scoped() => format!("this {kind} is"),
        _ => format!("each {kind} in this namespace is"),
    };
    format!(
        "{subject} managed with `maille apply`; this object is ignored until you remove those with `maille delete`"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::translate::reference_grant::GATEWAY_API;

    #[test]
    fn only_routes_affected_by_a_grant_are_reevaluated() {
        let mut index = ResourceIndex::default();
        index.update_grants(ReferenceGrants::mark_unavailable);
        for (name, namespace) in [("near", "shop"), ("far", "bank")] {
            let web = json!({"group": "", "kind": "Service", "name": "web"});
            let backend = json!({"name": "ledger", "namespace": namespace, "port": 80});
            let route = json!({
                "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "5"},
                "spec": {"parentRefs": [web], "rules": [{"backendRefs": [backend]}]},
            });
            let route = serde_json::from_value(route).unwrap();
            index.put(Kind::HttpRoute, route).unwrap();
        }
        assert!(index.reevaluate_routes().is_empty());
        let grant = json!({
            "metadata": {"name": "shops", "namespace": "bank"},
            "spec": {
                "from": [{"group": GATEWAY_API, "kind": "HTTPRoute", "namespace": "shop"}],
                "to": [{"group": "", "kind": "Service"}],
            },
        });
        let grant: DynamicObject = serde_json::from_value(grant).unwrap();
        for expected in [1, 0] {
            index.update_grants(|grants| grants.put(grant.clone()));
            assert_eq!(index.reevaluate_routes().len(), expected);
        }
    }

    #[test]
    fn a_committed_resource_shares_its_json_with_the_mesh() {
        let policy = json!({
            "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "5"},
            "spec": {"targetRef": {"name": "web"}, "timeout": "5s"},
        });
        let policy: DynamicObject = serde_json::from_value(policy).unwrap();
        let mut index = ResourceIndex::default();
        let Ok(ObservedItem::Object(seen)) = index.put(Kind::TrafficPolicy, policy.clone()) else {
            panic!("the policy is rejected");
        };
        let parsed = AnyObject::from_json(Kind::TrafficPolicy, &seen.json).unwrap();
        index.committed = Mesh::default().with_object(parsed);
        index.put(Kind::TrafficPolicy, policy).unwrap();
        let stored = index.committed.stored(&seen.key).unwrap().json;
        let outcome = &index.entries()[&seen.key].outcome;
        assert!(matches!(outcome, ParseOutcome::Accepted(json) if Arc::ptr_eq(json, stored)));
    }

    #[test]
    fn a_list_takes_effect_at_its_end_with_the_grants_of_that_time() {
        let mut index = ResourceIndex::default();
        let route = json!({
            "metadata": {"name": "far", "namespace": "shop", "uid": "far", "resourceVersion": "5"},
            "spec": {
                "parentRefs": [{"group": "", "kind": "Service", "name": "web"}],
                "rules": [{"backendRefs": [{"name": "ledger", "namespace": "bank", "port": 80}]}],
            },
        });
        index.add_listed(Kind::HttpRoute, serde_json::from_value(route).unwrap());
        index.update_grants(ReferenceGrants::mark_unavailable);
        assert!(index.entries().is_empty() && index.reevaluate_routes().is_empty());
        let items = index.end_list(Kind::HttpRoute);
        assert!(matches!(items[..], [ObservedItem::Object(_)]), "{items:?}");
    }
}
