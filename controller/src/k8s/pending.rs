//! What was seen and is not agreed on yet. Pure: it holds no connection and reads no clock.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::endpoint_slices::is_from_slice;
use super::reference_grant::GATEWAY_API;
use super::topology::{self, ZoneCapacity};
use crate::model::kinds::feature_levels;
use crate::model::{Instance, K8sSource, Kind, Name, ObjectKey, Observe, ObservedObject, State};

/// What one observation takes: an entry of the log stays small, and others get their turn.
const MAX_BATCH_ITEMS: usize = 512;
/// And so many bytes, with one part more at most: far below the largest write.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Of what there is of a kind, this part may be missing from one list. More is likelier a list that is wrong.
const MAX_MISSING_PERCENT: usize = 30;
/// So many may always be missing: a small namespace goes at once.
const MIN_MISSING_LIMIT: usize = 10;

/// The kinds that are watched one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum WatchedKind {
    Namespaces,
    Objects(Kind),
    Pods,
    /// Endpoints that are written down; to the mesh they are pods without a sidecar.
    Slices,
    /// Nothing is agreed on of them: pods stand where their nodes do.
    Nodes,
    /// Nor of these: they say what becomes of routes.
    Grants,
    /// As which versions Gateway API's kinds can be watched.
    Versions,
}

impl WatchedKind {
    /// As the API server names it in paths.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces",
            Self::Objects(kind) => kind.plural(),
            Self::Pods => "pods",
            Self::Slices => "endpointslices",
            Self::Nodes => "nodes",
            Self::Grants => "referencegrants",
            Self::Versions => GATEWAY_API,
        }
    }
}

/// The name of something that is watched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ItemKey {
    Namespace(String),
    Object(ObjectKey),
    Pod(Name),
}

impl ItemKey {
    /// In which it lies; none for a namespace itself.
    const fn namespace(&self) -> Option<&String> {
        match self {
            Self::Namespace(_) => None,
            Self::Object(key) => Some(&key.name.namespace),
            Self::Pod(name) => Some(&name.namespace),
        }
    }
}

/// Something as it was seen.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ObservedItem {
    Namespace(String),
    Object(ObservedObject),
    /// A service that is one of both, by what else there is.
    Auto(Box<[ObservedObject; 2]>),
    /// One that is there and cannot be read: what is agreed on of it stays.
    Unreadable {
        key: ObjectKey,
        uid: String,
    },
    Pod(Box<Instance>),
}

impl ObservedItem {
    fn key(&self) -> ItemKey {
        match self {
            Self::Namespace(name) => ItemKey::Namespace(name.clone()),
            Self::Object(object) => ItemKey::Object(object.key.clone()),
            Self::Auto(variants) => ItemKey::Object(variants[0].key.clone()),
            Self::Unreadable { key, .. } => ItemKey::Object(key.clone()),
            Self::Pod(pod) => ItemKey::Pod(pod.name.clone()),
        }
    }

    /// In which lists it stands.
    fn kind(&self) -> WatchedKind {
        match self {
            Self::Namespace(_) => WatchedKind::Namespaces,
            Self::Object(ObservedObject { key, .. }) | Self::Unreadable { key, .. } => {
                WatchedKind::Objects(key.kind())
            }
            Self::Auto(variants) => WatchedKind::Objects(variants[0].key.kind()),
            Self::Pod(pod) if is_from_slice(pod) => WatchedKind::Slices,
            Self::Pod(_) => WatchedKind::Pods,
        }
    }

    /// How many bytes it adds to an observation, but for a name.
    fn encoded_size(&self) -> usize {
        match self {
            Self::Object(object) => object.encoded_len(),
            Self::Auto(variants) => variants[0].encoded_len(),
            Self::Pod(pod) => pod.encoded_len(),
            Self::Namespace(_) | Self::Unreadable { .. } => 0,
        }
    }

    /// Has it pass for no older than a version.
    fn raise_version(&mut self, min_version: u64) {
        let raise = |source: &mut K8sSource| source.version = source.version.max(min_version);
        match self {
            Self::Object(object) => raise(&mut object.source),
            Self::Auto(variants) => variants
                .iter_mut()
                .for_each(|object| raise(&mut object.source)),
            Self::Pod(pod) => pod.source.iter_mut().for_each(raise),
            Self::Namespace(_) | Self::Unreadable { .. } => {}
        }
    }
}

/// What became of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListOutcome {
    /// It was taken.
    Accepted,
    /// So many of those that there are were missing in it that nothing is deleted before a second list says the same.
    Unconfirmed { missing: usize, total: usize },
}

/// What was seen since the last observation that was agreed on, and what was doubted.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    /// `None`: it is gone.
    pending: BTreeMap<ItemKey, Option<ObservedItem>>,
    unconfirmed: BTreeMap<WatchedKind, BTreeSet<ItemKey>>,
    /// None: not known yet.
    zones: Option<ZoneCapacity>,
    /// What is seen passes for no older than this version.
    min_version: u64,
}

impl PendingChanges {
    /// One for a Kubernetes whose storage was restored: what is seen there counts, though versions up to this one are agreed on.
    pub(super) fn after_restore(newest: u64) -> Self {
        Self {
            min_version: newest,
            ..Self::default()
        }
    }

    /// Whether nothing is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Notes what is new or has changed.
    pub(super) fn upsert(&mut self, mut seen: ObservedItem) {
        seen.raise_version(self.min_version);
        self.pending.insert(seen.key(), Some(seen));
    }

    /// Notes what there is in each zone.
    pub(super) fn set_zones(&mut self, zones: ZoneCapacity) {
        self.zones = Some(zones);
    }

    /// Notes what is gone, by the API server's own word.
    pub(super) fn delete(&mut self, key: ItemKey) {
        self.pending.insert(key, None);
    }

    /// Takes a complete list of one kind: what is missing in it is gone, whether it is agreed on or was only seen.
    pub(super) fn apply_list(
        &mut self,
        kind: WatchedKind,
        seen: Vec<ObservedItem>,
        state: &State,
    ) -> ListOutcome {
        let committed = committed_keys(kind, state);
        let present: BTreeSet<ItemKey> = seen.iter().map(ObservedItem::key).collect();
        self.pending.retain(|key, seen| {
            let listed = seen.as_ref().is_some_and(|seen| seen.kind() == kind);
            !listed || present.contains(key) || committed.contains(key)
        });
        for item in seen {
            self.upsert(item);
        }
        let missing: BTreeSet<ItemKey> = committed.difference(&present).cloned().collect();
        let limit = MIN_MISSING_LIMIT.max(committed.len() * MAX_MISSING_PERCENT / 100);
        // Where many come and go, some more have gone since the list that was doubted.
        let previously_missing = self.unconfirmed.remove(&kind).unwrap_or_default();
        if missing.difference(&previously_missing).count() > limit {
            let unconfirmed = ListOutcome::Unconfirmed {
                missing: missing.len(),
                total: committed.len(),
            };
            self.unconfirmed.insert(kind, missing);
            return unconfirmed;
        }
        for key in missing {
            self.delete(key);
        }
        ListOutcome::Accepted
    }

    /// What is pending of a pod, else what is agreed on.
    pub(super) fn pod(&self, name: &Name, state: &State) -> Option<Instance> {
        match self.pending.get(&ItemKey::Pod(name.clone())) {
            Some(Some(ObservedItem::Pod(pod))) => Some(Instance::clone(pod)),
            Some(_) => None,
            None => {
                let entry = state.mesh().instances().get(name)?;
                let instance = &entry.instance;
                instance.source.is_some().then(|| instance.clone())
            }
        }
    }

    /// The next observation: the differences from what is agreed on, so many as go at once. What makes none is forgotten, but for a service that may be
    /// another as soon as its endpoints are.
    pub(super) fn next_batch(&mut self, term: u64, state: &State) -> Observe {
        let mut observe = Observe {
            term,
            ..Observe::default()
        };
        let zones = self.zones.as_ref();
        let mut bytes = 0;
        self.pending.retain(|key, seen| {
            let count = observe.len();
            // What is seen of a namespace that goes would go with it, and may be of the next one of that name.
            let namespace_deleted = key.namespace();
            let namespace_deleted =
                namespace_deleted.is_some_and(|name| observe.deleted_namespaces.contains(name));
            if count >= MAX_BATCH_ITEMS || bytes >= MAX_BATCH_BYTES || namespace_deleted {
                return true;
            }
            let keep = match seen {
                Some(ObservedItem::Auto(variants)) => {
                    let chosen = topology::select_variant(variants, zones, state.mesh());
                    add_change(
                        &mut observe,
                        key,
                        Some(&ObservedItem::Object(chosen.clone())),
                        state,
                    );
                    true
                }
                _ => add_change(&mut observe, key, seen.as_ref(), state),
            };
            if observe.len() > count {
                bytes += seen.as_ref().map_or(0, ObservedItem::encoded_size);
            }
            keep
        });
        observe
    }

    /// Forgets what an observation held, and has not been seen otherwise since. Settings are looked at once more: services that came with them may have
    /// left too few addresses.
    pub(super) fn mark_committed(&mut self, observe: &Observe) {
        let objects = observe.objects.iter();
        let objects = objects.filter(|object| object.key.kind() != Kind::MeshSettings);
        let objects = objects.cloned().map(ObservedItem::Object);
        let pods = observe.pods.iter().cloned();
        let pods = pods.map(|pod| ObservedItem::Pod(Box::new(pod)));
        let namespaces = observe
            .namespaces
            .iter()
            .cloned()
            .map(ObservedItem::Namespace);
        for seen in objects.chain(pods).chain(namespaces) {
            let key = seen.key();
            if self.pending.get(&key) == Some(&Some(seen)) {
                self.pending.remove(&key);
            }
        }
        let objects = observe.deleted_objects.iter().cloned().map(ItemKey::Object);
        let pods = observe.deleted_pods.iter().cloned().map(ItemKey::Pod);
        let namespaces = observe
            .deleted_namespaces
            .iter()
            .cloned()
            .map(ItemKey::Namespace);
        for key in objects.chain(pods).chain(namespaces) {
            if self.pending.get(&key) == Some(&None) {
                self.pending.remove(&key);
            }
        }
    }

    /// Forgets the objects of an observation of which nothing was taken. A service that may be another would be said again at once, for ever.
    pub(super) fn mark_skipped(&mut self, observe: &Observe) {
        for object in &observe.objects {
            self.pending.remove(&ItemKey::Object(object.key.clone()));
        }
    }
}

/// Everything of a kind that is agreed on, and observed.
fn committed_keys(kind: WatchedKind, state: &State) -> BTreeSet<ItemKey> {
    let mesh = state.mesh();
    match kind {
        WatchedKind::Namespaces => mesh
            .k8s_namespaces()
            .iter()
            .cloned()
            .map(ItemKey::Namespace)
            .collect(),
        WatchedKind::Objects(kind) => {
            let entries = state.observed().keys();
            let of_kind = entries.filter(|key| key.kind() == kind);
            of_kind.cloned().map(ItemKey::Object).collect()
        }
        WatchedKind::Pods | WatchedKind::Slices => {
            let is_slice = kind == WatchedKind::Slices;
            let entries = mesh.instances().iter();
            let observed = entries.filter(|(_, entry)| entry.instance.source.is_some());
            let of_kind = observed.filter(|(_, entry)| is_from_slice(&entry.instance) == is_slice);
            of_kind
                .map(|(name, _)| ItemKey::Pod(name.clone()))
                .collect()
        }
        WatchedKind::Nodes | WatchedKind::Grants | WatchedKind::Versions => BTreeSet::new(),
    }
}

/// What lies in a namespace that is not Kubernetes' yet, or never will be, waits for that; so does what people write there.
fn is_blocked(key: &ItemKey, state: &State) -> bool {
    match key {
        ItemKey::Namespace(_) => false,
        ItemKey::Object(key) => !state.may_sync(key),
        // A host that has the pod's name keeps it for as long as it is there.
        ItemKey::Pod(name) => {
            let mesh = state.mesh();
            let committed = mesh.instances().get(name);
            !mesh.is_k8s_namespace(&name.namespace)
                || committed.is_some_and(|entry| entry.instance.source.is_none())
        }
    }
}

/// Adds a part that makes a difference; answers whether it is to be kept until it is agreed on.
fn add_change(
    observe: &mut Observe,
    key: &ItemKey,
    seen: Option<&ObservedItem>,
    state: &State,
) -> bool {
    if is_blocked(key, state) {
        return seen.is_some();
    }
    let mesh = state.mesh();
    match (key, seen) {
        // Kubernetes ends a namespace after all that is in it. Where the watches of that are faster, they may tell of the next one of that name already.
        (ItemKey::Namespace(name), None) if has_observed_objects(name, state) => true,
        (ItemKey::Namespace(name), seen) => {
            let list = match seen {
                Some(_) => &mut observe.namespaces,
                None => &mut observe.deleted_namespaces,
            };
            let differs = mesh.is_k8s_namespace(name) != seen.is_some();
            if differs {
                list.push(name.clone());
            }
            differs
        }
        (ItemKey::Object(_), Some(ObservedItem::Object(object))) => {
            add_object(observe, object, state)
        }
        (ItemKey::Pod(name), Some(ObservedItem::Pod(pod))) => {
            let committed = mesh.instances().get(name).map(|entry| &entry.instance);
            // A downgraded pod stays pending, so that its other fields follow when the level rises.
            let downgraded = pod.downgraded(mesh.level());
            let pod = downgraded.as_ref().unwrap_or(pod);
            let unchanged = committed.is_some_and(|committed| same_pod(committed, pod));
            if !unchanged {
                observe.pods.push(Instance::clone(pod));
            }
            !unchanged || downgraded.is_some()
        }
        (ItemKey::Object(key), seen) => {
            let committed = state.observed().get(key);
            // Where another of the name was agreed on, that one is gone.
            let differs = committed.is_some_and(|committed| match seen {
                Some(ObservedItem::Unreadable { uid, .. }) => *uid != committed.uid,
                _ => true,
            });
            if differs {
                observe.deleted_objects.push(key.clone());
            }
            differs
        }
        (ItemKey::Pod(name), _) => {
            let committed = mesh.instances().get(name);
            let differs = committed.is_some_and(|entry| entry.instance.source.is_some());
            if differs {
                observe.deleted_pods.push(name.clone());
            }
            differs
        }
    }
}

/// `add` of an object that is there.
fn add_object(observe: &mut Observe, object: &ObservedObject, state: &State) -> bool {
    let ObservedObject { key, json, source } = object;
    let (kind, mesh) = (key.kind(), state.mesh());
    // Kubernetes' own services have no status to say what they wait for: meanwhile they are what an older controller makes of them.
    let older = match kind {
        Kind::Service => feature_levels::downgrade(kind, json, mesh.level()),
        _ => None,
    };
    let json = older.as_ref().unwrap_or(json);
    let stored = mesh.stored(key);
    let unchanged = stored.is_some_and(|stored| **stored.json == **json)
        && same_uid(state.observed().get(key), source);
    // Settings that would cost services their addresses wait until there are enough, and what not every controller reads until they all do.
    let can_commit = || {
        (kind != Kind::MeshSettings || state.has_enough_vips(json))
            && state.too_new(kind, json).is_none()
    };
    if !unchanged && can_commit() {
        observe.objects.push(ObservedObject {
            key: key.clone(),
            json: json.clone(),
            source: source.clone(),
        });
    }
    !unchanged || older.is_some()
}

/// Whether something is agreed on that was observed in a namespace.
fn has_observed_objects(namespace: &str, state: &State) -> bool {
    let in_namespace = |name: &Name| name.namespace == namespace;
    let instances = state.mesh().instances().range(Name::new(namespace, "")..);
    let mut instances = instances.take_while(|(name, _)| in_namespace(name));
    let mut objects = state.observed().keys();
    instances.any(|(_, entry)| entry.instance.source.is_some())
        || objects.any(|key| key.kind() != Kind::MeshSettings && in_namespace(&key.name))
}

/// Whether it is the same object, in whatever version: what the mesh makes of it is compared beside.
fn same_uid(committed: Option<&K8sSource>, seen: &K8sSource) -> bool {
    committed.is_some_and(|committed| committed.uid == seen.uid)
}

/// Whether a pod is the same to the mesh, though its version may be newer.
fn same_pod(committed: &Instance, seen: &Instance) -> bool {
    let (Some(before), Some(after)) = (&committed.source, &seen.source) else {
        return false;
    };
    before.uid == after.uid && {
        let mut normalized = seen.clone();
        normalized.source = committed.source.clone();
        normalized == *committed
    }
}

#[cfg(test)]
mod tests;
