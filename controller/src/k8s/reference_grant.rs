//! Gateway API's `ReferenceGrant`s: who may name a Service of another namespace as a backend.

use std::collections::BTreeMap;

use kube::api::DynamicObject;
use serde_json::Value;

use crate::model::{Kind, Name};

/// The group of Gateway API's kinds.
pub(super) const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// Every grant, by its own name.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// Whether there was a complete list, or a word that there are none.
    is_known: bool,
    all: BTreeMap<Name, Value>,
}

impl Grants {
    /// Takes a complete list.
    pub(super) fn list(&mut self, grants: Vec<DynamicObject>) {
        self.is_known = true;
        self.all.clear();
        for grant in grants {
            self.put(grant);
        }
    }

    /// The cluster does not know of grants: what there is stays, and if that is nothing, nothing is permitted.
    pub(super) fn none(&mut self) {
        self.is_known = true;
    }

    /// Takes one that is new or has changed.
    pub(super) fn put(&mut self, grant: DynamicObject) {
        if let Some(name) = super::translate::name(&grant.metadata) {
            self.all.insert(name, grant.data);
        }
    }

    /// Forgets one that is gone.
    pub(super) fn remove(&mut self, grant: &DynamicObject) {
        if let Some(name) = super::translate::name(&grant.metadata) {
            self.all.remove(&name);
        }
    }

    /// Whether routes of a namespace may name a Service of another; none where that is not known yet.
    pub(super) fn permit(&self, kind: Kind, from: &str, service: &Name) -> Option<bool> {
        let here = self.all.iter();
        let mut here = here.filter(|(name, _)| name.namespace == service.namespace);
        let permits = here.any(|(_, grant)| {
            let from_here = list(grant, "from").any(|one| {
                one["group"] == GATEWAY_API
                    && one["kind"] == kind.name()
                    && one["namespace"] == from
            });
            let to_it = list(grant, "to").any(|one| {
                let name = one["name"].as_str().unwrap_or_default();
                let core = one["group"].as_str().unwrap_or_default().is_empty();
                core && one["kind"] == "Service" && (name.is_empty() || name == service.name)
            });
            from_here && to_it
        });
        self.is_known.then_some(permits)
    }
}

fn list<'a>(grant: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    grant["spec"][field].as_array().into_iter().flatten()
}
