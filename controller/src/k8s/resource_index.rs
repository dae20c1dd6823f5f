//! What Kubernetes has of the kinds that the mesh's own language describes, and what the mesh makes of each. Pure.

use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DynamicObject, TypeMeta};
use serde_json::Value;

use super::pending::{Key, Seen};
use super::reference_grant::Grants;
use super::routes::{self, Route};
use super::translate;
use crate::manifest::node::Position;
use crate::manifest::{Problem, value};
use crate::model::kinds::Metadata;
use crate::model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use crate::model::limits::OBJECT_BYTES;
use crate::model::{AnyObject, Kind, Name, ObjectKey, ObservedObject};

/// Every object, by its name in the mesh. Cheap to clone.
pub(super) type Entries = OrdMap<ObjectKey, Arc<Entry>>;

/// An object as Kubernetes has it.
#[derive(Debug)]
pub(super) struct Entry {
    /// The version that it was read as.
    pub(super) types: Option<TypeMeta>,
    pub(super) metadata: ObjectMeta,
    /// `spec`, `status` and whatever else there is.
    pub(super) data: Value,
    pub(super) verdict: Verdict,
}

/// What the mesh makes of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is taken, as this text.
    Taken(Arc<str>),
    /// It cannot be read; what was taken of it before stays.
    Refused(Vec<Problem>),
    /// That is not known yet.
    Unknown,
    /// It is nothing to the mesh any more, and its status still speaks of the mesh.
    Foreign,
}

/// All of it.
#[derive(Debug, Default)]
pub(super) struct Catalogue {
    entries: Entries,
    grants: Grants,
    /// Whether the grants have changed since the routes were last looked at by them.
    has_new_grants: bool,
}

impl Catalogue {
    /// What there is now.
    pub(super) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Takes a complete list of one kind: what of it is the mesh's.
    pub(super) fn list(&mut self, kind: Kind, objects: Vec<DynamicObject>) -> Vec<Seen> {
        let others = self.entries.iter().filter(|(key, _)| key.kind() != kind);
        self.entries = others
            .map(|(key, entry)| (key.clone(), Arc::clone(entry)))
            .collect();
        let seen = objects.into_iter().map(|object| self.put(kind, object));
        seen.filter_map(Result::ok).collect()
    }

    /// Takes an object that is new or has changed.
    ///
    /// # Errors
    /// It is nothing to the mesh, or not any more.
    pub(super) fn put(&mut self, kind: Kind, object: DynamicObject) -> Result<Seen, Key> {
        let key = key(kind, &object.metadata);
        let (seen, verdict) = match self.read(&key, &object) {
            Some((seen, verdict)) => (Ok(seen), verdict),
            None if routes::told(&object.data).0.is_empty() => {
                self.entries.remove(&key);
                return Err(Key::Object(key));
            }
            None => (Err(Key::Object(key.clone())), Verdict::Foreign),
        };
        // What nobody here looks at is longer than the rest.
        let metadata = ObjectMeta {
            managed_fields: None,
            annotations: None,
            ..object.metadata
        };
        let entry = Entry {
            types: object.types,
            metadata,
            data: object.data,
            verdict,
        };
        self.entries.insert(key, entry.into());
        seen
    }

    /// Forgets an object that is gone.
    pub(super) fn remove(&mut self, kind: Kind, object: &DynamicObject) -> Key {
        let key = key(kind, &object.metadata);
        self.entries.remove(&key);
        Key::Object(key)
    }

    /// Changes the grants; what that means to routes is told by `granted`.
    pub(super) fn grant(&mut self, change: impl FnOnce(&mut Grants)) {
        change(&mut self.grants);
        self.has_new_grants = true;
    }

    /// The routes that are others by grants that have changed. Whoever may write in one namespace may change grants all day: only these are read anew.
    pub(super) fn granted(&mut self) -> Vec<Seen> {
        if !std::mem::take(&mut self.has_new_grants) {
            return Vec::new();
        }
        let routes = self.entries.iter();
        let routes = routes.filter(|(key, entry)| self.is_another(key.kind(), &entry.verdict));
        let routes: Vec<_> = routes
            .map(|(key, entry)| (key.kind(), Arc::clone(entry)))
            .collect();
        let again = routes.into_iter().map(|(kind, entry)| {
            let object = DynamicObject {
                types: entry.types.clone(),
                metadata: entry.metadata.clone(),
                data: entry.data.clone(),
            };
            self.put(kind, object)
        });
        again.filter_map(Result::ok).collect()
    }

    /// Whether a route may be another by the grants as they are now.
    fn is_another(&self, kind: Kind, verdict: &Verdict) -> bool {
        match verdict {
            Verdict::Taken(json) if kind.is_route() => {
                let object = AnyObject::from_json(kind, json);
                let now = object.map(|object| routes::permitted(object, &self.grants));
                !matches!(now, Ok(Route::Taken(object)) if *object.to_json() == **json)
            }
            Verdict::Unknown => true,
            Verdict::Taken(_) | Verdict::Refused(_) | Verdict::Foreign => false,
        }
    }

    /// What the mesh makes of an object; none where it is nothing to it.
    fn read(&self, key: &ObjectKey, object: &DynamicObject) -> Option<(Seen, Verdict)> {
        let source = translate::source(&object.metadata)?;
        let metadata = metadata(key, &object.metadata);
        let (kind, spec) = (key.kind(), &object.data["spec"]);
        let read = if kind.is_route() {
            match routes::read(kind, &metadata, spec, &self.grants) {
                Route::Foreign => return None,
                Route::Taken(object) => Ok(object),
                Route::Refused(problems) => Err(Verdict::Refused(problems)),
                Route::Unknown => Err(Verdict::Unknown),
            }
        } else {
            let mut reading = value::read(kind, &metadata, spec);
            let object = reading.objects.pop().map(|written| written.object);
            object.ok_or(Verdict::Refused(reading.problems))
        };
        let kept = read.and_then(|object| {
            let json = object.to_json();
            // With why its rules are refused a route may be much longer than it was written, and an observation has to fit into the log.
            match json.len() {
                ..=OBJECT_BYTES => Ok(json),
                bytes => Err(Verdict::Refused(vec![Problem {
                    file: String::new(),
                    position: Position::default(),
                    path: "spec".to_owned(),
                    message: too_large(bytes),
                }])),
            }
        });
        Some(match kept {
            Ok(json) => {
                let verdict = Verdict::Taken(json.as_str().into());
                let key = key.clone();
                (Seen::Object(ObservedObject { key, json, source }), verdict)
            }
            Err(verdict) => {
                let (key, uid) = (key.clone(), source.uid);
                (Seen::Kept { key, uid }, verdict)
            }
        })
    }
}

/// The name of an object in the mesh. There is one `MeshSettings`, which Kubernetes has in no namespace.
pub(super) fn key(kind: Kind, metadata: &ObjectMeta) -> ObjectKey {
    let namespace = match kind {
        Kind::MeshSettings => SETTINGS_NAMESPACE.to_owned(),
        _ => metadata.namespace.clone().unwrap_or_default(),
    };
    let name = metadata.name.clone().unwrap_or_default();
    ObjectKey::new(kind, Name::new(namespace, name))
}

/// Without annotations: they are long, and the mesh never looks at them.
pub(super) fn metadata(key: &ObjectKey, metadata: &ObjectMeta) -> Metadata {
    let created = metadata.creation_timestamp.as_ref();
    let created = created.map(|time| time.0.to_string());
    Metadata {
        name: key.name.name.clone(),
        namespace: key.name.namespace.clone(),
        labels: metadata.labels.clone().unwrap_or_default(),
        // Only routes are ordered by it.
        creation_timestamp: created.filter(|_| key.kind().is_route()),
        ..Metadata::default()
    }
}

/// Why an object is not taken that has so many bytes.
pub(super) fn too_large(bytes: usize) -> String {
    format!(
        "the object has {bytes} bytes, but the limit is {OBJECT_BYTES}; split it into smaller objects"
    )
}

/// Why an object is not taken where people write its kind.
pub(super) fn written_elsewhere(kind: Kind) -> String {
    let place = match kind {
        Kind::MeshSettings => "MeshSettings are".to_owned(),
        _ => format!("each {kind} in this namespace is"),
    };
    format!(
        "{place} managed with `maille apply`; this object is ignored until you remove those with `maille delete`"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::k8s::reference_grant::GATEWAY_API;

    #[test]
    fn only_routes_that_a_grant_is_about_are_read_anew() {
        let mut catalogue = Catalogue::default();
        catalogue.grant(Grants::none);
        for (name, namespace) in [("near", "shop"), ("far", "bank")] {
            let web = json!({"group": "", "kind": "Service", "name": "web"});
            let backend = json!({"name": "ledger", "namespace": namespace, "port": 80});
            let route = json!({
                "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": "5"},
                "spec": {"parentRefs": [web], "rules": [{"backendRefs": [backend]}]},
            });
            let route = serde_json::from_value(route).unwrap();
            catalogue.put(Kind::HttpRoute, route).unwrap();
        }
        assert!(catalogue.granted().is_empty());
        let grant = json!({
            "metadata": {"name": "shops", "namespace": "bank"},
            "spec": {
                "from": [{"group": GATEWAY_API, "kind": "HTTPRoute", "namespace": "shop"}],
                "to": [{"group": "", "kind": "Service"}],
            },
        });
        let grant: DynamicObject = serde_json::from_value(grant).unwrap();
        for expected in [1, 0] {
            catalogue.grant(|all| all.put(grant.clone()));
            assert_eq!(catalogue.granted().len(), expected);
        }
    }
}
