//! The xDS resource cache: one published mesh snapshot, and resources that are built once and
//! shared.
//!
//! A resource is translated on first request and cached until a change may affect it. Misses are
//! never cached, so clients cannot fill the cache with names.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

use xds_api::mesh_version::MeshVersion;
use xds_api::type_url::TypeUrl;

use super::interest::SnapshotPosition;
use super::invalidation::{ChangeSet, Invalidation, InvalidationKey, invalidate};
use super::name_table::NameTable;
use super::names::ServicePortRef;
use super::scope::{ClientContext, Dialect, Scope};
use super::translate::native::unverified_host;
use super::translate::{
    TranslatedResource, depends_on_location, depends_on_namespace, locality_endpoints,
    relevant_location, routing_service, translate,
};
use super::wildcard::{LazyWildcardSet, WildcardSet};
use controller_model::{Mesh, State};

/// How many changes a stream can catch up on incrementally. A stream further behind rechecks all
/// its resources. At the publish rate, this outlasts a client's longest pause.
const MAX_RECENT_CHANGES: usize = 1024;
/// Limit on the invalidation keys in all recent changes but the last. A policy can affect every
/// workload in its namespace, and each key costs a few hundred bytes.
const MAX_RECENT_KEYS: usize = 1 << 15;
/// With more keys than this to match, translating a resource again is cheaper.
const MAX_EXAMINED_KEYS: usize = 256;

/// A published version of the mesh.
#[derive(Debug, Clone)]
pub(crate) struct MeshSnapshot {
    /// Increments with each published snapshot. Streams track their progress by it.
    pub(crate) sequence: u64,
    pub(crate) version: MeshVersion,
    pub(crate) mesh: Mesh,
    recent: imbl::Vector<(u64, Arc<ChangeSet>)>,
    /// The number of invalidation keys in `recent`.
    key_count: usize,
    /// The wildcard sets of the stable mesh and of the rollout.
    wildcards: [LazyWildcardSet; 2],
}

impl MeshSnapshot {
    fn initial(state: &State) -> Self {
        let mesh = state.mesh().clone();
        Self {
            sequence: 0,
            version: version(&mesh),
            mesh,
            recent: imbl::Vector::new(),
            key_count: 0,
            wildcards: Default::default(),
        }
    }

    /// Returns the snapshot for `mesh`, or `None` if it is unchanged.
    pub(crate) fn successor(&self, mesh: &Mesh) -> Option<Self> {
        if version(mesh) == self.version {
            return None;
        }
        let sequence = self.sequence + 1;
        let (mut recent, mut key_count) = (self.recent.clone(), self.key_count);
        while recent.len() == MAX_RECENT_CHANGES || key_count > MAX_RECENT_KEYS {
            let oldest = recent.pop_front();
            key_count -= oldest.map_or(key_count, |(_, changes)| changes.key_count());
        }
        let invalidated = invalidate(&self.mesh, mesh);
        let wildcards = if invalidated.affects_wildcard(mesh) {
            self.wildcards.each_ref().map(LazyWildcardSet::successor)
        } else {
            self.wildcards.clone()
        };
        let changes = ChangeSet::new(invalidated);
        key_count += changes.key_count();
        recent.push_back((sequence, Arc::new(changes)));
        Some(Self {
            sequence,
            version: version(mesh),
            mesh: mesh.clone(),
            recent,
            key_count,
            wildcards,
        })
    }

    pub(super) fn position(&self) -> SnapshotPosition {
        SnapshotPosition {
            sequence: self.sequence,
            mesh_index: self.version.index,
        }
    }

    /// Returns the resources that may differ from those of the previous snapshot.
    pub(super) fn last_change(&self) -> &Invalidation {
        let last = self.recent.back();
        last.map_or(&Invalidation::All, |(_, changes)| changes.invalidation())
    }

    /// Returns whether this snapshot was built from `state`.
    pub(crate) fn matches_state(&self, state: &State) -> bool {
        self.version == version(state.mesh())
    }

    /// Returns the wildcard resources that all Envoys in a scope share.
    pub(crate) fn wildcards(&self, scope: Scope) -> WildcardSet {
        self.wildcards[usize::from(scope.in_rollout)].get_or_compute(scope.mesh(&self.mesh))
    }

    /// Returns the changes after `sequence`, or `None` if they are no longer retained.
    pub(crate) fn changes_since(&self, sequence: u64) -> Option<impl Iterator<Item = &ChangeSet>> {
        let oldest = self
            .recent
            .front()
            .map_or(self.sequence + 1, |(first, _)| *first);
        let later = self
            .recent
            .iter()
            .rev()
            .take_while(move |(entry, _)| *entry > sequence);
        (sequence + 1 >= oldest).then(|| later.map(|(_, changes)| &**changes))
    }
}

fn version(mesh: &Mesh) -> MeshVersion {
    MeshVersion {
        incarnation: mesh.incarnation(),
        index: mesh.index(),
    }
}

/// A resource as clients get it unless they have a variant.
#[derive(Debug)]
struct SharedResource {
    translated: TranslatedResource,
    /// Whether any client may get other content. A change that makes a client's resource differ
    /// evicts this entry.
    has_variants: bool,
}

/// Per-client variants of resources.
type Variants = NameTable<BTreeMap<Arc<str>, TranslatedResource>>;

/// The cached resources of one scope.
#[derive(Debug, Default)]
struct ScopeCache {
    /// One table per resource type.
    shared: [NameTable<SharedResource>; TypeUrl::ALL.len()],
    /// Resources that consumer routes affect, by type, name and client namespace.
    consumers: [Variants; TypeUrl::ALL.len()],
    /// Endpoints by name and client locality.
    by_locality: Variants,
}

/// All resources that have been requested and exist, by scope.
#[derive(Debug)]
pub(crate) struct ResourceCache {
    inner: RwLock<Inner>,
}

#[derive(Debug)]
struct Inner {
    published: Arc<MeshSnapshot>,
    /// Only the scopes that have had a client.
    scopes: BTreeMap<Scope, ScopeCache>,
}

impl ResourceCache {
    /// Creates an empty cache for `state`.
    pub(crate) fn new(state: &State) -> Self {
        Self::with_snapshot(Arc::new(MeshSnapshot::initial(state)))
    }

    /// Creates an empty cache for an existing snapshot.
    pub(crate) fn with_snapshot(published: Arc<MeshSnapshot>) -> Self {
        Self {
            inner: RwLock::new(Inner {
                published,
                scopes: BTreeMap::new(),
            }),
        }
    }

    /// Returns the current snapshot.
    pub(crate) fn published(&self) -> Arc<MeshSnapshot> {
        self.read().published.clone()
    }

    /// Publishes a new state and evicts affected resources. Returns `None` if the mesh is
    /// unchanged.
    pub(crate) fn publish(&self, state: &State) -> Option<Arc<MeshSnapshot>> {
        let published = Arc::new(self.published().successor(state.mesh())?);
        let mut inner = self.write();
        match published.last_change() {
            Invalidation::Keys(keys) => {
                for (scope, tables) in &mut inner.scopes {
                    let evict = |key| evict(tables, scope.dialect, key);
                    keys.iter().for_each(evict);
                }
            }
            // For example, a new feature level changes how all resources are built.
            Invalidation::All => inner.scopes.clear(),
        }
        inner.published = published.clone();
        Some(published)
    }

    /// Returns the named resource, if it exists.
    pub(crate) fn get(
        &self,
        scope: Scope,
        published: &MeshSnapshot,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<TranslatedResource> {
        let cached = |tables: &ScopeCache| {
            let shared = tables.shared[kind.index()].get(name)?;
            Some(shared.translated.clone())
        };
        let cached = self.read().scopes.get(&scope).and_then(cached);
        if cached.is_some() {
            return cached;
        }
        let mesh = scope.mesh_at_level(&published.mesh);
        let built = translate(scope.dialect, &mesh, kind, name, None)?;
        let has_variants = match kind {
            TypeUrl::Endpoints => ServicePortRef::parse(name)
                .is_some_and(|port| depends_on_location(scope.dialect, &mesh, &port)),
            _ => depends_on_namespace(scope.mesh(&published.mesh), kind, name),
        };
        let shared = SharedResource {
            translated: built.clone(),
            has_variants,
        };
        self.store(scope, published, (kind, name), |tables| {
            tables.shared[kind.index()].insert(built.resource.name().clone(), shared);
        });
        Some(built)
    }

    /// Returns a resource as `client` sees it: with its namespace's consumer routes, and with
    /// locality priorities unless the client applies those itself.
    pub(crate) fn get_for(
        &self,
        client: ClientContext<'_>,
        scope: Scope,
        published: &MeshSnapshot,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<TranslatedResource> {
        // Few resources have variants, and selecting one takes several lookups in the mesh.
        let cached = |tables: &ScopeCache| {
            let shared = tables.shared[kind.index()].get(name)?;
            (!shared.has_variants).then(|| shared.translated.clone())
        };
        let cached = self.read().scopes.get(&scope).and_then(cached);
        if cached.is_some() {
            return cached;
        }
        let mesh = scope.mesh(&published.mesh);
        if routing_service(mesh, kind, name, Some(client.namespace)).is_some() {
            return self.get_for_consumer(client.namespace, scope, published, kind, name);
        }
        let port = ServicePortRef::parse(name).filter(|_| kind == TypeUrl::Endpoints);
        let localized = port.and_then(|port| {
            let mesh = scope.mesh_at_level(&published.mesh);
            let locality = relevant_location(scope.dialect, &mesh, &port, client.locality);
            (!locality.is_empty()).then_some((locality, port))
        });
        match localized {
            Some((locality, port)) => {
                self.get_for_locality(locality, scope, published, name, &port)
            }
            None => self.get(scope, published, kind, name).or_else(|| {
                if scope.dialect != Dialect::Native || kind != TypeUrl::Listener {
                    return None;
                }
                unverified_host(mesh, client.namespace, name)
            }),
        }
    }

    fn get_for_locality(
        &self,
        locality: &str,
        scope: Scope,
        published: &MeshSnapshot,
        name: &Arc<str>,
        port: &ServicePortRef,
    ) -> Option<TranslatedResource> {
        let cached = |tables: &ScopeCache| tables.by_locality.get(name)?.get(locality).cloned();
        let cached = self.read().scopes.get(&scope).and_then(cached);
        if cached.is_some() {
            return cached;
        }
        let shared = self.get(scope, published, TypeUrl::Endpoints, name)?;
        let mesh = scope.mesh_at_level(&published.mesh);
        let built = locality_endpoints(scope.dialect, &mesh, name.clone(), port, locality);
        // Usually no endpoint is closer than another, so the shared resource can be reused.
        let differs =
            |built: &TranslatedResource| built.resource.version() != shared.resource.version();
        let built = built.filter(differs).unwrap_or(shared);
        self.store(scope, published, (TypeUrl::Endpoints, name), |tables| {
            let variants = tables
                .by_locality
                .get_or_default(built.resource.name().clone());
            variants.insert(locality.into(), built.clone());
        });
        Some(built)
    }

    fn get_for_consumer(
        &self,
        client: &str,
        scope: Scope,
        published: &MeshSnapshot,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<TranslatedResource> {
        let cached = |tables: &ScopeCache| {
            let by_client = tables.consumers[kind.index()].get(name)?;
            by_client.get(client).cloned()
        };
        let cached = self.read().scopes.get(&scope).and_then(cached);
        if cached.is_some() {
            return cached;
        }
        let mesh = scope.mesh_at_level(&published.mesh);
        let built = translate(scope.dialect, &mesh, kind, name, Some(client))?;
        self.store(scope, published, (kind, name), |tables| {
            let consumers = &mut tables.consumers[kind.index()];
            let by_client = consumers.get_or_default(built.resource.name().clone());
            by_client.insert(client.into(), built.clone());
        });
        Some(built)
    }

    /// Caches a resource, unless a change since its snapshot may have made it stale.
    fn store(
        &self,
        scope: Scope,
        published: &MeshSnapshot,
        (kind, name): (TypeUrl, &str),
        put: impl FnOnce(&mut ScopeCache),
    ) {
        let latest = self.published();
        let mut examined_keys = 0;
        let is_current = latest
            .changes_since(published.sequence)
            .is_some_and(|mut changes| {
                changes.all(|change| {
                    examined_keys += change.key_count();
                    examined_keys <= MAX_EXAMINED_KEYS && !change.affects(scope.dialect, kind, name)
                })
            });
        let mut inner = self.write();
        if is_current
            && published.sequence <= latest.sequence
            && inner.published.sequence == latest.sequence
        {
            put(inner.scopes.entry(scope).or_default());
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.inner.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        self.inner.write()
    }
}

fn evict(tables: &mut ScopeCache, dialect: Dialect, key: &InvalidationKey) {
    for (kind, names) in key.names(dialect) {
        tables.shared[kind.index()].remove_matching(&names);
        tables.consumers[kind.index()].remove_matching(&names);
        if kind == TypeUrl::Endpoints {
            tables.by_locality.remove_matching(&names);
        }
    }
}

#[cfg(test)]
mod tests;
