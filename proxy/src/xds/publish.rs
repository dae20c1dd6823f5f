//! Incremental snapshot updates. A listener is published only once all its dependencies are
//! present.
//!
//! Only the resources affected by a change are visited. With two thousand subscriptions, a full
//! scan on each response would use all of the proxy's CPU time.

use super::state::ResourceStore;
use proxy_rules::snapshot::{Backends, Listener, RouteAction, Routes, Snapshot};
use proxy_rules::translate::ResourceValue;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use xds_api::mesh_version::MeshVersion;
use xds_api::type_url::TypeUrl;

/// A resource's type and name. A dependency on a cluster also covers its endpoints.
pub(super) type Key = (TypeUrl, Arc<str>);

/// The inputs of a snapshot.
pub(super) struct SnapshotBuilder<'a> {
    pub(super) store: &'a ResourceStore,
    /// Rejected clusters and routes. A listener that depends on one is incomplete.
    pub(super) rejected: &'a HashSet<Key>,
    pub(super) version: MeshVersion,
}

/// The dependencies of listeners on routes and clusters, and of routes on clusters. Indexed in both
/// directions, to find the listeners that a change affects.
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

    /// Returns the number of resources that have dependents.
    pub(super) fn count(&self) -> usize {
        self.dependents.len()
    }

    /// Returns the listeners that are in `changed` or depend on anything in it.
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
            let dependents = self.dependents.get(&(kind, name));
            stack.extend(dependents.into_iter().flatten().cloned());
        }
        found
    }
}

impl SnapshotBuilder<'_> {
    /// Builds the snapshot after the `changed` resources were updated, removed or rejected.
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

    pub(super) fn value(&self, (kind, name): &Key) -> Option<&ResourceValue> {
        Some(&self.store.by_type(*kind).get(name)?.value)
    }

    fn update(&self, next: &mut Snapshot, key: &Key) {
        let name = &key.1;
        match (self.value(key), key.0) {
            (Some(ResourceValue::Inbound(value)), _) => next.inbound = Some(Arc::clone(value)),
            (Some(ResourceValue::Host(value)), _) => {
                drop(next.hosts.insert(Arc::clone(name), Arc::clone(value)));
            }
            (Some(ResourceValue::Instances(value)), _) => {
                drop(next.instances.insert(Arc::clone(name), Arc::clone(value)));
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
            (None, TypeUrl::Listener) => {
                next.hosts.remove(name);
                next.instances.remove(name);
            }
            (None, TypeUrl::Route) => drop(next.routes.remove(name)),
            (None, TypeUrl::Cluster) => drop(next.clusters.remove(name)),
            (None, TypeUrl::Endpoints) => drop(next.endpoints.remove(name)),
            // Listeners and Gateways are updated last. Trust roots are never removed, and
            // only the client reads the lists to preload.
            (Some(ResourceValue::Listener(_) | ResourceValue::Preload(_)), _)
            | (Some(ResourceValue::Gateway(_) | ResourceValue::Shard(_)), _)
            | (None, TypeUrl::Secret | TypeUrl::Extension) => {}
        }
    }

    /// Keeps a listener's old version while the new one is incomplete. Also keeps a listener whose
    /// cluster has only just arrived: its endpoints may take a while, and other backends can serve.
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

    /// Counts a cluster that was never sent as resolved. The server sends clusters before the
    /// listeners and routes that use them, so it does not exist, and the data path handles that.
    fn is_resolved(&self, cluster: &Arc<str>, next: &Snapshot) -> bool {
        if next.clusters.contains_key(cluster) {
            next.endpoints.contains_key(cluster)
        } else {
            !self.rejected.contains(&cluster_key(cluster))
        }
    }
}

fn clusters_of(routes: &Routes) -> impl Iterator<Item = &Arc<str>> {
    let actions = routes.routes.iter().map(|route| &route.action);
    let forwards = actions.filter_map(|action| match action {
        RouteAction::Forward(forward) => Some(forward),
        RouteAction::Redirect(_) | RouteAction::Respond(_) => None,
    });
    forwards.flat_map(|forward| {
        let mirrors = forward.filters.mirrors().map(|mirror| &mirror.cluster);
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
    let routes = routes.map(|name| (TypeUrl::Route, name));
    let clusters = listener.opaque_backends().flat_map(cluster_names);
    routes.chain(clusters.map(cluster_key))
}
