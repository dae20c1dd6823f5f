//! Objects that are in effect without being stored: workloads that only a sidecar or a pod
//! declares, imports, and the default `MeshSettings`.

use std::sync::Arc;

use serde_json::json;

use controller_model::kinds::{Metadata, Object, WorkloadSpec};
use controller_model::mesh::{StoredObject, settings_name};
use controller_model::{InstanceEntry, Kind, Mesh, Name};
use controller_model::{kinds::ServiceImportSpec, peering::imported_name};

use super::settings;

/// An object as it would be stored.
pub(super) struct ImplicitObject {
    pub(super) name: Name,
    json: Arc<str>,
    changed_at: u64,
    /// Empty, because the object was never applied.
    author: Arc<str>,
}

impl ImplicitObject {
    pub(super) fn as_stored(&self) -> StoredObject<'_> {
        StoredObject {
            json: &self.json,
            changed_at: self.changed_at,
            created_at: 0,
            author: &self.author,
        }
    }
}

/// Lists the implicit objects of a kind whose names match the filter. `only` is the one name
/// that can match, if that is known.
pub(super) fn list(
    mesh: &Mesh,
    kind: Kind,
    only: Option<&Name>,
    is_selected: impl Fn(&Name) -> bool,
) -> Vec<ImplicitObject> {
    match kind {
        Kind::Workload => {
            let instances = match only {
                Some(name) => Vec::from_iter(mesh.instances().get_key_value(name)),
                None => mesh.instances().iter().collect(),
            };
            let registered = instances
                .into_iter()
                .map(|(name, entry)| (name, Some(&**entry)));
            let in_maintenance = mesh.maintenance().keys();
            let stopped = in_maintenance.filter(|name| mesh.instance(name).is_none());
            registered
                .chain(stopped.map(|name| (name, None)))
                .filter(|(name, _)| is_selected(name) && !mesh.workloads().contains_key(*name))
                .map(|(name, entry)| workload(name, entry))
                .collect()
        }
        Kind::ServiceImport => {
            let names = mesh.import_specs().keys().filter_map(imported_name);
            names.filter(is_selected).map(service_import).collect()
        }
        Kind::MeshSettings if mesh.settings().is_none() && is_selected(&settings_name()) => {
            vec![default_settings(mesh)]
        }
        _ => Vec::new(),
    }
}

fn workload(name: &Name, entry: Option<&InstanceEntry>) -> ImplicitObject {
    let labels = entry.map(|entry| entry.instance.labels.clone());
    let object = Object {
        metadata: Metadata {
            name: name.name.clone(),
            namespace: name.namespace.clone(),
            labels: labels.unwrap_or_default().into_map(),
            ..Metadata::default()
        },
        // Addresses appear only in the status. In the spec, they would turn the workload into a
        // plaintext endpoint if this object were applied and its sidecar stopped.
        spec: WorkloadSpec::default(),
    };
    ImplicitObject {
        name: name.clone(),
        json: object.to_json().into(),
        changed_at: entry.map_or(0, |entry| entry.changed_at),
        author: Arc::default(),
    }
}

fn service_import(name: Name) -> ImplicitObject {
    let object = Object {
        metadata: Metadata {
            name: name.name.clone(),
            namespace: name.namespace.clone(),
            ..Metadata::default()
        },
        spec: ServiceImportSpec {},
    };
    ImplicitObject {
        name,
        json: object.to_json().into(),
        changed_at: 0,
        author: Arc::default(),
    }
}

fn default_settings(mesh: &Mesh) -> ImplicitObject {
    let (kind, name) = (Kind::MeshSettings, settings_name());
    let effective = settings::effective(mesh, &Default::default());
    let object = json!({
        "apiVersion": kind.api_version(),
        "kind": kind.name(),
        "metadata": {"name": name.name, "namespace": name.namespace},
        // A starting point for editing: the settings that most meshes change.
        "spec": {
            "mtls": effective["mtls"],
            "defaultAuthorization": effective["defaultAuthorization"],
        },
    });
    ImplicitObject {
        name,
        json: object.to_string().into(),
        changed_at: 0,
        author: Arc::default(),
    }
}
