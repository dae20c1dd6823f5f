//! Gateway API `ReferenceGrant`s, which permit routes to use a Service of another namespace as a
//! backend.

use controller_model::kinds::peering::MULTICLUSTER_GROUP;
use controller_model::peering::imported_name;
use std::collections::BTreeMap;

use kube::api::DynamicObject;
use serde_json::Value;

use controller_model::{Kind, Name};

/// The API group of Gateway API.
pub(crate) const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// All ReferenceGrants.
#[derive(Debug, Default)]
pub(crate) struct ReferenceGrants {
    /// Whether the grants have been listed, or the kind is known to be absent.
    is_synced: bool,
    by_name: BTreeMap<Name, Value>,
}

impl ReferenceGrants {
    /// Replaces all grants.
    pub(crate) fn apply_list(&mut self, grants: Vec<DynamicObject>) {
        self.is_synced = true;
        self.by_name.clear();
        for grant in grants {
            self.put(grant);
        }
    }

    /// Records that the cluster does not serve this kind. Known grants stay; without any, all
    /// references are denied.
    pub(crate) fn mark_unavailable(&mut self) {
        self.is_synced = true;
    }

    /// Stores a new or changed grant.
    pub(crate) fn put(&mut self, grant: DynamicObject) {
        if let Some(name) = super::name(&grant.metadata) {
            self.by_name.insert(name, grant.data);
        }
    }

    pub(crate) fn remove(&mut self, grant: &DynamicObject) {
        if let Some(name) = super::name(&grant.metadata) {
            self.by_name.remove(&name);
        }
    }

    /// Whether routes in namespace `from` may reference `service`, which may stand for an import.
    /// `None` until the grants are synced.
    pub(crate) fn permits(&self, kind: Kind, from: &str, service: &Name) -> Option<bool> {
        let imported = imported_name(service);
        let (to_group, to_kind, service) = match &imported {
            Some(name) => (MULTICLUSTER_GROUP, Kind::ServiceImport, name),
            None => ("", Kind::Service, service),
        };
        let local = self.by_name.iter();
        let mut local = local.filter(|(name, _)| name.namespace == service.namespace);
        let permits = local.any(|(_, grant)| {
            let from_matches = entries(grant, "from").any(|entry| {
                entry["group"] == GATEWAY_API
                    && entry["kind"] == kind.name()
                    && entry["namespace"] == from
            });
            let to_matches = entries(grant, "to").any(|entry| {
                let name = entry["name"].as_str().unwrap_or_default();
                entry["group"].as_str().unwrap_or_default() == to_group
                    && entry["kind"] == to_kind.name()
                    && (name.is_empty() || name == service.name)
            });
            from_matches && to_matches
        });
        self.is_synced.then_some(permits)
    }
}

fn entries<'a>(grant: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    grant["spec"][field].as_array().into_iter().flatten()
}
