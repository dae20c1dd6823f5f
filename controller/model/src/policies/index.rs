//! The indexes between policies, routes and Services. Derived, never stored.
//!
//! An object's entries depend only on that object, and a policy's also on the selector of the
//! Service that it targets. The lookups return candidates: all that can apply, and few others. The
//! caller then evaluates the exact relation. They omit the [blanket policies](super::blanket).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::policy_attachment::target_key;
use super::server_policy::ServerPolicy;
use crate::kinds::{Failover, ServiceSpec, Spec};
use crate::mesh::ObjectEntry;
use crate::multimap::{self, MultiMap};
use crate::services::selectors::SelectorIndex;
use crate::{Kind, Mesh, Name, ObjectKey, ObjectTable, references};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PolicyIndex {
    objects: MultiMap<Relation, ObjectKey>,
    /// The server policies without a target, by their `matchLabels`.
    selectors: SelectorIndex<ObjectKey>,
    /// The server policies that target a Service, by its selector. Thousands of Services may share
    /// a selector, so a lookup must not visit them.
    target_selectors: SelectorIndex<ObjectKey>,
}

/// A property by which objects are looked up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relation {
    /// A policy targets this object. External services and imports count as Services.
    Targets(ObjectKey),
    /// A route that is not only for gateways has this backend.
    RoutesTo(Name),
    /// A `Workload` or a policy refers to this Service.
    RefersTo(Name),
    /// A policy of this namespace may be extended to the backends of routes.
    ExtendedIn(String),
    /// A blanket policy covers this namespace.
    BlanketIn(String),
    /// An `AuthorizationPolicy` selects namespaces.
    MeshWide,
    /// A `TrafficPolicy` of this namespace fails over.
    FailsOverIn(String),
}

impl Mesh {
    /// Returns the objects that have a relation, sorted by kind and name.
    pub(crate) fn related<'a>(
        &'a self,
        relation: &Relation,
    ) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        self.policy_index
            .objects
            .get(relation)
            .into_iter()
            .flatten()
    }

    /// Returns the policies that target an object or a part of it, sorted by kind and name.
    pub fn policies_targeting(&self, target: &ObjectKey) -> Vec<&ObjectKey> {
        self.related(&Relation::Targets(target.clone())).collect()
    }

    /// Returns the routes that have a Service as a backend, a mirror or an authorizer.
    pub fn routes_to(&self, service: &Name) -> BTreeSet<&ObjectKey> {
        let routes = self.related(&Relation::RoutesTo(service.clone()));
        routes.chain(self.gateway_routes_to(service)).collect()
    }

    /// Returns the routes, policies and `Workload`s that name a Service.
    pub fn referrers(&self, service: &Name) -> BTreeSet<&ObjectKey> {
        let mut found = self.routes_to(service);
        found.extend(self.attached_routes(service));
        found.extend(self.related(&Relation::RefersTo(service.clone())));
        found
    }

    /// Returns the policies without a target whose `matchLabels` are among these labels.
    pub(crate) fn specific_policies_matching(
        &self,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&ObjectKey> {
        self.policy_index.selectors.matching(namespace, labels)
    }

    /// Returns the policies whose own target or selector may include a workload.
    pub fn specific_policies_selecting(&self, workload: &Name) -> BTreeSet<&ObjectKey> {
        let namespace = &workload.namespace;
        let mut found = BTreeSet::from_iter(
            self.specific_policies_matching(namespace, &self.indexed_labels(workload)),
        );
        for service in self.services_of(workload) {
            for route in self.related(&Relation::RoutesTo(service.clone())) {
                found.extend(self.policies_targeting(route));
            }
            found.extend(self.policies_targeting(&ObjectKey::new(Kind::Service, service)));
        }
        found.retain(|policy| policy.name.namespace == *namespace);
        found
    }

    /// Returns the server policies that may protect the calls to a Service, whichever workloads it
    /// has. Callers must ignore policies of other kinds, which the result may include.
    pub fn specific_policies_guarding(&self, service: &Name) -> BTreeSet<&ObjectKey> {
        let key = ObjectKey::new(Kind::Service, service.clone());
        let mut found = BTreeSet::from_iter(self.policies_targeting(&key));
        if let Some(spec) = self.service(service) {
            let index = &self.policy_index;
            for selectors in [&index.selectors, &index.target_selectors] {
                found.extend(selectors.matching(&service.namespace, &spec.selector));
            }
        }
        for route in self.attached_routes(service) {
            found.extend(self.policies_targeting(route));
        }
        found
    }

    /// The inverse of [`Self::specific_policies_guarding`]. It also evaluates `matchExpressions`.
    pub fn services_guarded_by(&self, policy: &ServerPolicy<'_>) -> Vec<Name> {
        match policy
            .target()
            .map(|target| target_key(policy.name, target))
        {
            Some(target) if target.kind() == Kind::Service => self.with_subsets(&target.name),
            Some(route) => self.services_routed_by(&route),
            None => self.matching_services(&policy.name.namespace, policy.selector()),
        }
    }

    pub(crate) fn index_for_policies(&mut self, key: &ObjectKey) {
        let relations = self.relations(key);
        multimap::insert(&mut self.policy_index.objects, relations, key);
        if let Some(labels) = self.indexed_selector(key) {
            self.policy_index
                .selectors
                .insert(&key.name.namespace, &labels, key);
        }
        for (policy, service) in self.targeted_services(key) {
            let index = &mut self.policy_index.target_selectors;
            index.insert(&key.name.namespace, &service.object.spec.selector, &policy);
        }
    }

    pub(crate) fn unindex_for_policies(&mut self, key: &ObjectKey) {
        let relations = self.relations(key);
        multimap::remove(&mut self.policy_index.objects, relations, key);
        if let Some(labels) = self.indexed_selector(key) {
            self.policy_index
                .selectors
                .remove(&key.name.namespace, &labels, key);
        }
        for (policy, service) in self.targeted_services(key) {
            let index = &mut self.policy_index.target_selectors;
            index.remove(&key.name.namespace, &service.object.spec.selector, &policy);
        }
    }

    /// Returns each pair of a server policy and its target that an object is part of, if the target
    /// is a Service with a selector.
    fn targeted_services(
        &self,
        key: &ObjectKey,
    ) -> Vec<(ObjectKey, Arc<ObjectEntry<ServiceSpec>>)> {
        let candidates = match key.kind() {
            Kind::Service => self.policies_targeting(key),
            _ => vec![key],
        };
        let mut pairs = Vec::new();
        for policy in self.server_policies_among(candidates) {
            if let Some(target) = policy.service_target()
                && let Some(service) = self.services().get(&target_key(policy.name, target).name)
                && !service.object.spec.selector.is_empty()
            {
                pairs.push((policy.key(), Arc::clone(service)));
            }
        }
        pairs
    }

    fn indexed_selector(&self, key: &ObjectKey) -> Option<BTreeMap<String, String>> {
        let policy = self.server_policy(key)?;
        (policy.target().is_none() && !policy.is_blanket()).then(|| policy.match_labels().clone())
    }

    /// Returns the object that a policy of any kind targets, as [`Self::policies_targeting`] names
    /// it.
    pub fn target_of(&self, policy: &ObjectKey) -> Option<ObjectKey> {
        if policy.kind() != Kind::TrafficPolicy {
            return Some(target_key(&policy.name, self.any_policy_target(policy)?));
        }
        let target = &self
            .traffic_policies()
            .get(&policy.name)?
            .object
            .spec
            .target_ref;
        let service = target.kind.service(&policy.name.namespace, &target.name);
        Some(ObjectKey::new(Kind::Service, service))
    }

    fn relations(&self, key: &ObjectKey) -> Vec<Relation> {
        let mut found = Vec::new();
        if key.kind().is_route() {
            // The index of gateways has the others, of which one Service may have thousands.
            if self.has_service_parent(key) || self.parents_of(key).is_empty() {
                for (_, _, backend) in self.backends_of(key) {
                    found.push(Relation::RoutesTo(backend.service(&key.name)));
                }
            }
            return found;
        }
        found.extend(self.target_of(key).map(Relation::Targets));
        found.extend(references::services_named_by(self, key).map(Relation::RefersTo));
        if self
            .server_policy(key)
            .is_some_and(|policy| policy.is_extensible())
        {
            found.push(Relation::ExtendedIn(key.name.namespace.clone()));
        }
        if self.server_policy(key).is_some_and(|it| it.is_blanket()) {
            found.push(Relation::BlanketIn(key.name.namespace.clone()));
        }
        if self.mesh_wide_policy(key).is_some() {
            found.push(Relation::MeshWide);
        }
        if specs(self.traffic_policies(), [key]).any(|(_, spec)| spec.failover != Failover::None) {
            found.push(Relation::FailsOverIn(key.name.namespace.clone()));
        }
        found
    }
}

/// Looks up those of some keys that have a table's kind.
pub fn specs<'t, 'k, S: Spec>(
    table: &'t ObjectTable<S>,
    keys: impl IntoIterator<Item = &'k ObjectKey>,
) -> impl Iterator<Item = (&'t Name, &'t S)> {
    let keys = keys.into_iter().filter(|key| key.kind() == S::KIND);
    let entries = keys.filter_map(|key| table.get_key_value(&key.name));
    entries.map(|(name, entry)| (name, &entry.object.spec))
}

#[cfg(test)]
mod tests;
