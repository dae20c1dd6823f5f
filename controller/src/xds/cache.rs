//! The mesh as it is served: one published state, and resources made from it once and shared.
//!
//! A resource is translated when somebody first asks for it and kept until a change may have touched it. Nothing that
//! does not exist is kept, so that no client can fill the cache with names.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use xds_api::mesh_version::MeshVersion;
use xds_api::type_url::TypeUrl;

use super::invalidation::{Names, Touched, Trace, Unit, touched};
use super::names::ServicePort;
use super::scope::{Client, Dialect, Scope};
use super::translate::{Translated, looked_at, near_endpoints, routed, translate};
use super::wildcard::{Roots, Shared};
use crate::model::{Mesh, State};

/// Changes that a stream can catch up with one by one; a stream further behind looks at everything it holds. More than
/// a stream misses in the longest pause of its client, at the pace at which states are published.
const RECENT: usize = 1024;
/// What those may have touched together, but for the last one: a policy touches every workload of its namespace, and each costs some hundred bytes.
const UNITS: usize = 1 << 18;

/// One state of the mesh as streams see it.
#[derive(Debug, Clone)]
pub(crate) struct Published {
    /// Grows by one with each published state; what streams count by.
    pub(crate) sequence: u64,
    pub(crate) version: MeshVersion,
    pub(crate) mesh: Mesh,
    recent: imbl::Vector<(u64, Arc<Trace>)>,
    /// How many units those have.
    units: usize,
    /// As it is, and with what is rolled out.
    roots: [Shared; 2],
}

impl Published {
    fn first(state: &State) -> Self {
        let mesh = state.mesh().clone();
        Self {
            sequence: 0,
            version: version(&mesh),
            mesh,
            recent: imbl::Vector::new(),
            units: 0,
            roots: Default::default(),
        }
    }

    /// The next one; `None` where the mesh is the same.
    pub(crate) fn followed_by(&self, mesh: &Mesh) -> Option<Self> {
        if version(mesh) == self.version {
            return None;
        }
        let sequence = self.sequence + 1;
        let (mut recent, mut units) = (self.recent.clone(), self.units);
        while recent.len() == RECENT || units > UNITS {
            let oldest = recent.pop_front();
            units -= oldest.map_or(units, |(_, trace)| trace.units());
        }
        let touched = touched(&self.mesh, mesh);
        let roots = match touched.moves_roots(mesh) {
            true => self.roots.each_ref().map(Shared::next),
            false => self.roots.clone(),
        };
        let trace = Trace::new(touched);
        units += trace.units();
        recent.push_back((sequence, Arc::new(trace)));
        Some(Self {
            sequence,
            version: version(mesh),
            mesh: mesh.clone(),
            recent,
            units,
            roots,
        })
    }

    /// Whether it was made from this state.
    pub(crate) fn is_of(&self, state: &State) -> bool {
        self.version == version(state.mesh())
    }

    /// Where the view of every Envoy of a scope begins.
    pub(crate) fn roots(&self, scope: Scope) -> Roots {
        self.roots[usize::from(scope.ahead)].of(scope.mesh(&self.mesh))
    }

    /// What was touched after the given sequence; `None` where that is too long ago to know.
    pub(crate) fn since(&self, sequence: u64) -> Option<impl Iterator<Item = &Trace>> {
        let oldest = self
            .recent
            .front()
            .map_or(self.sequence + 1, |(first, _)| *first);
        let later = self
            .recent
            .iter()
            .rev()
            .take_while(move |(one, _)| *one > sequence);
        (sequence + 1 >= oldest).then(|| later.map(|(_, trace)| &**trace))
    }
}

fn version(mesh: &Mesh) -> MeshVersion {
    MeshVersion {
        incarnation: mesh.incarnation(),
        index: mesh.index(),
    }
}

type Table = BTreeMap<Arc<str>, Translated>;
/// Several resources of one name.
type Variants = BTreeMap<Arc<str>, Table>;

/// What clients of one form of the mesh share.
#[derive(Debug, Default)]
struct Tables {
    /// One table a type of resource.
    shared: [Table; TypeUrl::ALL.len()],
    /// What routes decide on, by type and name, and by the namespace whose clients it is for.
    consumers: [Variants; TypeUrl::ALL.len()],
    /// Endpoints by name, and by the place of the clients that they are for.
    near: Variants,
}

/// Every resource that was asked for and exists, by scope.
#[derive(Debug)]
pub(crate) struct Cache {
    inner: RwLock<Inner>,
}

#[derive(Debug)]
struct Inner {
    published: Arc<Published>,
    /// Only those that somebody is in or was.
    scopes: BTreeMap<Scope, Tables>,
}

impl Cache {
    /// A cache with nothing in it yet.
    pub(crate) fn new(state: &State) -> Self {
        Self::at(Arc::new(Published::first(state)))
    }

    /// A cache of another state, with nothing in it yet.
    pub(crate) fn at(published: Arc<Published>) -> Self {
        Self {
            inner: RwLock::new(Inner {
                published,
                scopes: BTreeMap::new(),
            }),
        }
    }

    /// The state that is served now.
    pub(crate) fn published(&self) -> Arc<Published> {
        self.read().published.clone()
    }

    /// Takes a new state and forgets what it may have touched; `None` where the mesh is the same.
    pub(crate) fn publish(&self, state: &State) -> Option<Arc<Published>> {
        let published = Arc::new(self.published().followed_by(state.mesh())?);
        let (_, trace) = published.recent.back()?;
        let mut inner = self.write();
        match trace.touched() {
            Touched::Units(units) => {
                for (scope, tables) in &mut inner.scopes {
                    let forget = |unit| forget(tables, scope.dialect, unit);
                    units.iter().for_each(forget);
                }
            }
            // Another level, among others: it decides how resources are made.
            Touched::All => inner.scopes.clear(),
        }
        inner.published = published.clone();
        Some(published)
    }

    /// The resource of this name; `None` where there is none.
    pub(crate) fn get(
        &self,
        scope: Scope,
        published: &Published,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<Translated> {
        let known = |tables: &Tables| tables.shared[kind.index()].get(name).cloned();
        let known = self.read().scopes.get(&scope).and_then(known);
        if known.is_some() {
            return known;
        }
        let mesh = scope.worded(&published.mesh);
        let made = translate(scope.dialect, &mesh, kind, name, None)?;
        self.keep(scope, published, |tables| {
            let table = &mut tables.shared[kind.index()];
            table.insert(made.resource.name().clone(), made.clone());
        });
        Some(made)
    }

    /// The same as one client sees it: where its namespace has routes of its own to a service, they hold for it; and what is near comes first, where
    /// the client does not see to that itself.
    pub(crate) fn get_for(
        &self,
        client: Client<'_>,
        scope: Scope,
        published: &Published,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<Translated> {
        let mesh = scope.mesh(&published.mesh);
        if routed(mesh, kind, name, Some(client.namespace)).is_some() {
            return self.consumed(client.namespace, scope, published, kind, name);
        }
        let port = ServicePort::parse(name).filter(|_| kind == TypeUrl::Endpoints);
        let near = port.and_then(|port| {
            let here = looked_at(scope.dialect, mesh, &port, client.place);
            (!here.is_empty()).then_some((here, port))
        });
        match near {
            Some((here, port)) => self.near(here, scope, published, name, &port),
            None => self.get(scope, published, kind, name),
        }
    }

    fn near(
        &self,
        here: &str,
        scope: Scope,
        published: &Published,
        name: &Arc<str>,
        port: &ServicePort,
    ) -> Option<Translated> {
        let known = |tables: &Tables| tables.near.get(name)?.get(here).cloned();
        let known = self.read().scopes.get(&scope).and_then(known);
        if known.is_some() {
            return known;
        }
        let shared = self.get(scope, published, TypeUrl::Endpoints, name)?;
        let mesh = scope.worded(&published.mesh);
        let made = near_endpoints(scope.dialect, &mesh, name.clone(), port, here);
        // Mostly none of them is nearer than another.
        let differs = |made: &Translated| made.resource.version() != shared.resource.version();
        let made = made.filter(differs).unwrap_or(shared);
        self.keep(scope, published, |tables| {
            let by_place = tables.near.entry(made.resource.name().clone());
            by_place.or_default().insert(here.into(), made.clone());
        });
        Some(made)
    }

    fn consumed(
        &self,
        client: &str,
        scope: Scope,
        published: &Published,
        kind: TypeUrl,
        name: &Arc<str>,
    ) -> Option<Translated> {
        let known = |tables: &Tables| {
            let by_client = tables.consumers[kind.index()].get(name)?;
            by_client.get(client).cloned()
        };
        let known = self.read().scopes.get(&scope).and_then(known);
        if known.is_some() {
            return known;
        }
        let mesh = scope.worded(&published.mesh);
        let made = translate(scope.dialect, &mesh, kind, name, Some(client))?;
        self.keep(scope, published, |tables| {
            let consumers = &mut tables.consumers[kind.index()];
            let by_client = consumers.entry(made.resource.name().clone());
            by_client.or_default().insert(client.into(), made.clone());
        });
        Some(made)
    }

    /// What was made from a state that is no longer served may be outdated already: it is used, but not kept.
    fn keep(&self, scope: Scope, published: &Published, put: impl FnOnce(&mut Tables)) {
        let mut inner = self.write();
        if inner.published.sequence == published.sequence {
            put(inner.scopes.entry(scope).or_default());
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.inner
            .read()
            .expect("nobody panics while holding the cache")
    }

    fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        self.inner
            .write()
            .expect("nobody panics while holding the cache")
    }
}

fn forget(tables: &mut Tables, dialect: Dialect, unit: &Unit) {
    for (kind, names) in unit.names(dialect) {
        drop_names(&mut tables.shared[kind.index()], &names);
        drop_names(&mut tables.consumers[kind.index()], &names);
        if kind == TypeUrl::Endpoints {
            drop_names(&mut tables.near, &names);
        }
    }
}

fn drop_names<V>(table: &mut BTreeMap<Arc<str>, V>, names: &Names) {
    match names {
        Names::One(name) => {
            table.remove(name.as_str());
        }
        Names::Prefix(prefix) => {
            let gone: Vec<Arc<str>> = with_prefix(table, prefix)
                .map(|(name, _)| name.clone())
                .collect();
            gone.iter().for_each(|name| drop(table.remove(name)));
        }
    }
}

/// The entries whose names begin with `prefix`.
pub(crate) fn with_prefix<'a, V>(
    table: &'a BTreeMap<Arc<str>, V>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a Arc<str>, &'a V)> {
    let range = table.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    range.take_while(move |(name, _)| name.starts_with(prefix))
}

#[cfg(test)]
mod tests;
