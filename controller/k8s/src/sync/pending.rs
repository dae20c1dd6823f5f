//! Pending Kubernetes changes: observed but not committed yet. Pure: no IO and no clock.

mod lists;
mod pods;
mod priority;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::etcd_restore::StorageVersions;
use super::parking::ParkedScope;
use crate::client::watch::WatchedKind;
use crate::translate::endpoint_slices::is_from_slice;
use crate::translate::topology::{self, ZoneCapacity};
use controller_model::kinds::feature_levels;
use controller_model::{
    Instance, K8sSource, Kind, MeshMode, Name, ObjectKey, Observe, ObservedObject, State,
};
pub(crate) use lists::ListOutcome;
use priority::Priority;

/// Items per batch, so that log entries stay small and do not starve other writes.
const MAX_BATCH_ITEMS: usize = 512;
/// Bytes per batch, exceeded by at most one item. Far below the maximum write size.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The kinds of policy that restrict requests.
const POLICIES: [Kind; 6] = [
    Kind::MeshSettings,
    Kind::AuthorizationPolicy,
    Kind::JwtPolicy,
    Kind::ExternalAuthPolicy,
    Kind::BasicAuthPolicy,
    Kind::RateLimitPolicy,
];
/// The kinds through which a policy reaches a pod.
const POLICY_TARGETS: [WatchedKind; 4] = [
    WatchedKind::Objects(Kind::Service),
    WatchedKind::Objects(Kind::HttpRoute),
    WatchedKind::Objects(Kind::GrpcRoute),
    WatchedKind::Slices,
];

/// Whether the policies of a pod depend on this kind.
pub(super) fn is_policy_input(kind: WatchedKind) -> bool {
    POLICY_TARGETS.contains(&kind) || POLICIES.map(WatchedKind::Objects).contains(&kind)
}

/// The key of a watched object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ItemKey {
    Namespace(String),
    Object(ObjectKey),
    Pod(Name),
}

impl ItemKey {
    /// Returns the containing namespace, or `None` for a namespace itself.
    const fn namespace(&self) -> Option<&String> {
        match self {
            Self::Namespace(_) => None,
            Self::Object(key) => Some(&key.name.namespace),
            Self::Pod(name) => Some(&name.namespace),
        }
    }
}

/// The observed state of one object.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ObservedItem {
    Namespace(String),
    Object(ObservedObject),
    /// A Service with automatic topology-aware routing. Zones and endpoints decide which variant
    /// applies.
    Auto(Box<[ObservedObject; 2]>),
    /// An object that exists but cannot be parsed. Its committed version is retained.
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

    /// Returns the kind whose list contains this item.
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

    /// Returns the bytes that this item adds to a batch, not counting bare names.
    fn encoded_size(&self) -> usize {
        match self {
            Self::Object(object) => object.encoded_len(),
            Self::Auto(variants) => variants[0].encoded_len(),
            Self::Pod(pod) => pod.encoded_len(),
            Self::Namespace(_) | Self::Unreadable { .. } => 0,
        }
    }

    /// Raises the item's resource version to at least `min_version`.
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

/// Changes observed since the last committed batch, and deletions that await confirmation.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    /// `None` marks a deletion.
    pending: BTreeMap<ItemKey, Option<ObservedItem>>,
    /// The pending pods that the watch has reported, each with the version before its last event.
    watched: BTreeMap<Name, u64>,
    unconfirmed: BTreeMap<WatchedKind, BTreeSet<ItemKey>>,
    /// `None` until the nodes have been listed.
    zones: Option<ZoneCapacity>,
    /// Observed resource versions are raised to at least these values.
    min_versions: StorageVersions,
    /// The [`POLICIES`] and [`POLICY_TARGETS`] that await a list: the first, or one after an
    /// interruption.
    unlisted: BTreeSet<WatchedKind>,
    pub(super) parked: ParkedScope,
}

impl PendingChanges {
    /// Creates the set for use after an etcd restore: observed objects take effect although
    /// versions up to `newest` are already committed.
    pub(crate) fn after_restore(newest: StorageVersions) -> Self {
        Self {
            min_versions: newest,
            ..Self::default()
        }
    }

    /// Holds back the changes that could expose a workload until the inputs of its policies have
    /// been listed. Lists arrive in any order, and proxies serve a change once it is committed.
    pub(crate) fn await_policy_inputs(&mut self) {
        self.unlisted = POLICY_TARGETS.into();
        self.unlisted.extend(POLICIES.map(WatchedKind::Objects));
    }

    /// Holds back the same changes again, until the next list of `kind`.
    pub(crate) fn await_list(&mut self, kind: WatchedKind) {
        self.unlisted.insert(kind);
    }

    /// Records that a kind has been listed, or that the cluster does not serve it.
    pub(crate) fn mark_listed(&mut self, kind: WatchedKind) {
        self.unlisted.remove(&kind);
    }

    /// Returns the kinds for which changes are held back.
    pub(crate) const fn unlisted(&self) -> &BTreeSet<WatchedKind> {
        &self.unlisted
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records a new or changed object.
    pub(crate) fn upsert(&mut self, mut seen: ObservedItem) {
        seen.raise_version(self.min_versions.get(seen.kind()));
        self.pending.insert(seen.key(), Some(seen));
    }

    /// Records the capacity of each zone.
    pub(crate) fn set_zones(&mut self, zones: ZoneCapacity) {
        self.zones = Some(zones);
    }

    /// Records a deletion that the API server reported.
    pub(crate) fn delete(&mut self, key: ItemKey) {
        self.pending.insert(key, None);
    }

    /// Builds the next batch of differences from the committed state. Drops items that change
    /// nothing, except `Auto` Services, whose variant can change with their endpoints.
    pub(crate) fn next_batch(&mut self, term: u64, state: &State) -> Observe {
        let mut observe = Observe {
            term,
            ..Observe::default()
        };
        let pending = &self.pending;
        self.watched
            .retain(|name, _| pending.contains_key(&ItemKey::Pod(name.clone())));
        let mut bytes = 0;
        for priority in [Priority::Policy, Priority::Normal, Priority::Repair] {
            bytes = self.fill_batch(&mut observe, bytes, state, priority);
        }
        observe
    }

    /// Adds the items of one priority to a batch of `bytes`. Returns its new size.
    fn fill_batch(
        &mut self,
        observe: &mut Observe,
        mut bytes: usize,
        state: &State,
        priority: Priority,
    ) -> usize {
        let (zones, unlisted) = (self.zones.as_ref(), &self.unlisted);
        self.pending.retain(|key, seen| {
            let count = observe.len();
            if count >= MAX_BATCH_ITEMS
                || bytes >= MAX_BATCH_BYTES
                || Priority::of(key, seen.as_ref(), &self.watched, state) != priority
                || self.parked.holds(key, seen.as_ref(), state)
            {
                return true;
            }
            // Hold back items of a namespace that this batch deletes. They would be deleted with
            // it, but may belong to a new namespace of the same name.
            let namespace = key.namespace();
            if namespace.is_some_and(|name| observe.deleted_namespaces.contains(name)) {
                return true;
            }
            let is_held = awaits_lists(key, seen.as_ref(), unlisted, state);
            let keep = match seen {
                Some(ObservedItem::Pod(pod)) if is_held && replaces_pod(pod, state) => {
                    add_change(observe, key, None, state);
                    true
                }
                _ if is_held => true,
                Some(ObservedItem::Auto(variants)) => {
                    let chosen = topology::select_variant(variants, zones, state.mesh());
                    let chosen = ObservedItem::Object(chosen.clone());
                    add_change(observe, key, Some(&chosen), state);
                    true
                }
                _ => add_change(observe, key, seen.as_ref(), state),
            };
            if observe.len() > count {
                bytes += seen.as_ref().map_or(0, ObservedItem::encoded_size);
            }
            keep
        });
        bytes
    }

    /// Drops the items of a committed batch, unless they have changed since. Settings are checked
    /// again, because Services in the same batch may have left too few addresses.
    pub(crate) fn mark_committed(&mut self, observe: &Observe) {
        let objects = observe.objects.iter();
        let objects = objects.filter(|object| object.key.kind() != Kind::MeshSettings);
        let objects = objects.cloned().map(ObservedItem::Object);
        let pods = observe.pods.iter().cloned();
        let pods = pods.map(|pod| ObservedItem::Pod(Box::new(pod)));
        let namespaces = observe.namespaces.iter().cloned();
        let namespaces = namespaces.map(ObservedItem::Namespace);
        for seen in objects.chain(pods).chain(namespaces) {
            let key = seen.key();
            if self.pending.get(&key) == Some(&Some(seen)) {
                self.pending.remove(&key);
            }
        }
        let objects = observe.deleted_objects.iter().cloned().map(ItemKey::Object);
        let pods = observe.deleted_pods.iter().cloned().map(ItemKey::Pod);
        let namespaces = observe.deleted_namespaces.iter().cloned();
        let namespaces = namespaces.map(ItemKey::Namespace);
        for key in objects.chain(pods).chain(namespaces) {
            if self.pending.get(&key) == Some(&None) {
                self.pending.remove(&key);
            }
        }
    }

    /// Drops the objects of a batch that was skipped entirely. Otherwise an `Auto` Service would be
    /// proposed in an endless loop.
    pub(crate) fn mark_skipped(&mut self, observe: &Observe) {
        for object in &observe.objects {
            self.pending.remove(&ItemKey::Object(object.key.clone()));
        }
    }
}

/// Whether an item must wait, because Kubernetes does not manage its namespace (yet) or a user
/// wrote the object directly.
fn is_blocked(key: &ItemKey, state: &State) -> bool {
    match key {
        ItemKey::Namespace(_) => false,
        ItemKey::Object(key) => !state.may_sync(key),
        // A host with the pod's name keeps that name while it is registered.
        ItemKey::Pod(name) => {
            let mesh = state.mesh();
            let committed = mesh.instances().get(name);
            !mesh.is_k8s_namespace(&name.namespace)
                || committed.is_some_and(|entry| entry.instance.source.is_none())
        }
    }
}

/// Whether an item could let requests past a policy until the `unlisted` kinds are known.
fn awaits_lists(
    key: &ItemKey,
    seen: Option<&ObservedItem>,
    unlisted: &BTreeSet<WatchedKind>,
    state: &State,
) -> bool {
    if unlisted.is_empty() {
        return false;
    }
    match (key, seen) {
        (_, Some(ObservedItem::Pod(pod))) => needs_other_policies(pod, state),
        (ItemKey::Object(key), Some(_)) => {
            let kind = key.kind();
            let is_target = kind.is_route()
                || matches!(kind, Kind::Service | Kind::Gateway | Kind::ListenerSet);
            is_target && unlisted.iter().any(|it| !POLICY_TARGETS.contains(it))
        }
        // Its target may have been deleted first.
        (ItemKey::Object(key), None) => POLICIES.contains(&key.kind()),
        _ => false,
    }
}

/// Whether another pod with the same name is committed.
fn replaces_pod(pod: &Instance, state: &State) -> bool {
    state.mesh().instance(&pod.name).is_some_and(|committed| {
        let [before, after] = [committed, pod].map(|it| it.source.as_ref().map(|it| &it.uid));
        before != after
    })
}

/// Whether a pod has a new proxy, or one with new labels.
pub(super) fn needs_other_policies(pod: &Instance, state: &State) -> bool {
    let is_same = |it: &Instance| it.mesh() != MeshMode::None && it.labels == pod.labels;
    pod.mesh() != MeshMode::None
        && (replaces_pod(pod, state) || !state.mesh().instance(&pod.name).is_some_and(is_same))
}

/// Adds an item to the batch if it changes the state. Returns whether the item stays pending.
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
        // Kubernetes deletes a namespace after its contents. If their watches are ahead, the
        // objects may already belong to a new namespace of the same name.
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
            let unchanged = committed.is_some_and(|committed| same_pod(committed, pod));
            if !unchanged {
                observe.pods.push(Instance::clone(pod));
            }
            !unchanged
        }
        (ItemKey::Object(key), seen) => {
            let committed = state.observed().get(key);
            // If the committed object has another UID, it has been deleted.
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

/// Implements `add_change` for an object that exists.
fn add_object(observe: &mut Observe, object: &ObservedObject, state: &State) -> bool {
    let ObservedObject {
        key, json, source, ..
    } = object;
    let (kind, mesh) = (key.kind(), state.mesh());
    // A built-in Service has no status to report that it waits for a feature level, so it is
    // committed as an older controller would translate it.
    let older = match kind {
        Kind::Service => feature_levels::downgrade(kind, json, mesh.level()),
        _ => None,
    };
    let json = older.as_ref().unwrap_or(json);
    let (stored, committed) = (mesh.stored(key), state.observed().get(key));
    let unchanged = stored.is_some_and(|stored| **stored.json == **json)
        && committed.is_some_and(|committed| committed.uid == source.uid);
    // Hold back settings that leave too few addresses for the Services, and fields that not every
    // controller supports yet.
    let can_commit = || {
        (kind != Kind::MeshSettings || state.has_enough_vips(json))
            && state.too_new(kind, json).is_none()
    };
    if !unchanged && can_commit() {
        observe.objects.push(ObservedObject {
            key: key.clone(),
            json: json.clone(),
            source: source.clone(),
            manager: object.manager.clone(),
        });
    }
    !unchanged || older.is_some()
}

/// Whether the committed state has any object from this Kubernetes namespace.
fn has_observed_objects(namespace: &str, state: &State) -> bool {
    let in_namespace = |name: &Name| name.namespace == namespace;
    let instances = state.mesh().instances().range(Name::new(namespace, "")..);
    let mut instances = instances.take_while(|(name, _)| in_namespace(name));
    let mut objects = state.observed().keys();
    instances.any(|(_, entry)| entry.instance.source.is_some())
        || objects.any(|key| !key.kind().is_cluster_scoped() && in_namespace(&key.name))
}

/// Whether a pod is unchanged apart from its resource version.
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
