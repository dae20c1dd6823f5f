//! Brings a snapshot up to date with what is held. A listener comes into it only when all that it reaches is there.
//!
//! Only what a change concerns is looked at: with two thousand names a look at all of them at each response would take the
//! proxy's whole time.

use super::state::ResourceStore;
use super::translate::ResourceValue;
use crate::snapshot::{Backends, Listener, RouteAction, Routes, Snapshot};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use xds_api::mesh_version::MeshVersion;
use xds_api::type_url::TypeUrl;

/// A resource's type and name. What is said of a cluster holds for its endpoints too.
pub(super) type Key = (TypeUrl, Arc<str>);

/// What a snapshot is made of.
pub(super) struct SnapshotBuilder<'a> {
    pub(super) store: &'a ResourceStore,
    /// Clusters and routes that came and could not be used: what reaches them is not complete.
    pub(super) rejected: &'a HashSet<Key>,
    pub(super) version: MeshVersion,
}

/// Who uses what: listeners use routes and clusters, routes use clusters. Both ways, to find whom a change concerns.
#[derive(Debug, Default)]
pub(super) struct DependencyGraph {
    dependencies: HashMap<Key, Vec<Key>>,
    dependents: HashMap<Key, HashSet<Key>>,
}

impl DependencyGraph {
    fn set(&mut self, dependent: &Key, used: Vec<Key>) {
        for old in self.dependencies.remove(dependent).unwrap_or_default() {
            let Some(dependents) = self.dependents.get_mut(&old) else {
                continue;
            };
            dependents.remove(dependent);
            if dependents.is_empty() {
                self.dependents.remove(&old);
            }
        }
        for key in &used {
            let dependents = self.dependents.entry(key.clone()).or_default();
            dependents.insert(dependent.clone());
        }
        if !used.is_empty() {
            self.dependencies.insert(dependent.clone(), used);
        }
    }

    /// How many resources are used.
    pub(super) fn count(&self) -> usize {
        self.dependents.len()
    }

    /// The listeners among these, and those that reach any of them.
    fn affected_listeners(&self, changed: &[Key]) -> HashSet<Arc<str>> {
        let mut found = HashSet::new();
        let mut stack: Vec<Key> = changed.to_vec();
        while let Some((kind, name)) = stack.pop() {
            if kind == TypeUrl::Listener {
                found.insert(name);
                continue;
            }
            let kind = match kind {
                TypeUrl::Endpoints => TypeUrl::Cluster,
                other => other,
            };
            stack.extend(
                self.dependents
                    .get(&(kind, name))
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
        }
        found
    }
}

impl SnapshotBuilder<'_> {
    /// The snapshot after `changed` came, went or was refused.
    pub(super) fn snapshot(
        &self,
        previous: &Snapshot,
        changed: &[Key],
        graph: &mut DependencyGraph,
    ) -> Snapshot {
        let mut next = Snapshot {
            incarnation: self.version.incarnation,
            index: self.version.index,
            ..previous.clone()
        };
        for key in changed {
            self.update(&mut next, key);
            if let Some(ResourceValue::Routes(routes)) = self.value(key) {
                graph.set(key, clusters_of(routes).map(cluster_key).collect());
            } else if key.0 == TypeUrl::Route {
                graph.set(key, Vec::new());
            }
        }
        for name in graph.affected_listeners(changed) {
            self.update_listener(&mut next, name, graph);
        }
        next
    }

    fn value(&self, (kind, name): &Key) -> Option<&ResourceValue> {
        self.store
            .by_type(*kind)
            .get(name)
            .map(|resource| &resource.value)
    }

    fn update(&self, next: &mut Snapshot, key: &Key) {
        let name = &key.1;
        match (self.value(key), key.0) {
            (Some(ResourceValue::Inbound(value)), _) => next.inbound = Some(Arc::clone(value)),
            (Some(ResourceValue::Host(value)), _) => {
                drop(next.hosts.insert(Arc::clone(name), Arc::clone(value)));
            }
            (Some(ResourceValue::Routes(value)), _) => {
                drop(next.routes.insert(Arc::clone(name), Arc::clone(value)));
            }
            (Some(ResourceValue::Cluster(value)), _) => {
                drop(next.clusters.insert(Arc::clone(name), Arc::clone(value)));
            }
            (Some(ResourceValue::Endpoints(value)), _) => {
                drop(next.endpoints.insert(Arc::clone(name), Arc::clone(value)));
            }
            (Some(ResourceValue::Roots(value)), _) => {
                let domain = Arc::clone(&value.trust_domain);
                drop(next.roots.insert(domain, Arc::clone(value)));
            }
            (None, TypeUrl::Listener) => drop(next.hosts.remove(name)),
            (None, TypeUrl::Route) => drop(next.routes.remove(name)),
            (None, TypeUrl::Cluster) => drop(next.clusters.remove(name)),
            (None, TypeUrl::Endpoints) => drop(next.endpoints.remove(name)),
            // Listeners follow once everything else is in its place; roots are never let go.
            (Some(ResourceValue::Listener(_)), _)
            | (None, TypeUrl::Secret | TypeUrl::Extension) => {}
        }
    }

    /// A listener whose new form is not complete yet keeps the form that it had. So does one that reaches a cluster which comes only now: its endpoints
    /// may be a while, and the other backends serve.
    fn update_listener(&self, next: &mut Snapshot, name: Arc<str>, graph: &mut DependencyGraph) {
        let key = (TypeUrl::Listener, name);
        let Some(ResourceValue::Listener(latest)) = self.value(&key) else {
            next.listeners.remove(&key.1);
            return graph.set(&key, Vec::new());
        };
        let old = next.listeners.remove(&key.1);
        let mut used: Vec<Key> = dependencies_of(latest).collect();
        let mut candidates = std::iter::once(Arc::clone(latest)).chain(old.clone());
        let complete = candidates.find(|candidate| self.is_complete(candidate, next));
        let is_routed = |name: &Arc<str>| next.routes.contains_key(name);
        let fallback = old.filter(|old| old.routes.iter().all(is_routed));
        if let Some(usable) = complete.or(fallback) {
            if !Arc::ptr_eq(&usable, latest) {
                used.extend(dependencies_of(&usable));
            }
            next.listeners.insert(Arc::clone(&key.1), usable);
        }
        graph.set(&key, used);
    }

    fn is_complete(&self, listener: &Listener, next: &Snapshot) -> bool {
        let routed = match &listener.routes {
            None => true,
            Some(name) => next.routes.get(name).is_some_and(|routes| {
                clusters_of(routes).all(|cluster| self.is_resolved(cluster, next))
            }),
        };
        let mut opaque = listener.opaque_backends().flat_map(cluster_names);
        routed && opaque.all(|cluster| self.is_resolved(cluster, next))
    }

    /// A cluster that nobody sent does not exist, which the data path answers by itself: whatever exists comes before the
    /// listeners and routes that name it.
    fn is_resolved(&self, cluster: &Arc<str>, next: &Snapshot) -> bool {
        let rejected = |kind| self.rejected.contains(&(kind, Arc::clone(cluster)));
        match next.clusters.contains_key(cluster) {
            true => next.endpoints.contains_key(cluster),
            false => !rejected(TypeUrl::Cluster),
        }
    }
}

fn clusters_of(routes: &Routes) -> impl Iterator<Item = &Arc<str>> {
    let forwards = routes
        .routes
        .iter()
        .filter_map(|route| match &route.action {
            RouteAction::Forward(forward) => Some(forward),
            RouteAction::Redirect(_) | RouteAction::Respond(_) => None,
        });
    forwards.flat_map(|forward| {
        let mirrors = forward.mirrors.iter().map(|mirror| &mirror.cluster);
        cluster_names(&forward.backends).chain(mirrors)
    })
}

fn cluster_names(backends: &Backends) -> impl Iterator<Item = &Arc<str>> {
    backends.backends.iter().map(|backend| &backend.cluster)
}

fn cluster_key(name: &Arc<str>) -> Key {
    (TypeUrl::Cluster, Arc::clone(name))
}

fn dependencies_of(listener: &Listener) -> impl Iterator<Item = Key> {
    let routes = listener.routes.iter().cloned();
    let clusters = listener
        .opaque_backends()
        .flat_map(cluster_names)
        .map(cluster_key);
    routes.map(|name| (TypeUrl::Route, name)).chain(clusters)
}
