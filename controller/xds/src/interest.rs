//! The index from resources to the streams that depend on them, so that a change wakes only those.
//! Otherwise every replaced pod would wake every stream. Pure.
//!
//! A stream *pauses* when it has nothing to send. Until a change affects it, it is up to date with
//! every later snapshot, and skips those changes when it resumes.

use std::collections::{BTreeSet, HashMap, HashSet};

use xds_api::type_url::TypeUrl;

use super::invalidation::{Invalidation, InvalidationKey, NamePattern};
use super::name_table::NameTable;
use super::names::ListenerName;
use super::scope::Dialect;
use super::translate::ResourceRef;
use controller_model::Name;

/// A stream with more resources is woken by every change, because indexing each new subscription
/// would cost more than that.
const MAX_INDEXED_RESOURCES: usize = 2_048;

pub(super) type StreamId = u64;

/// A published snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SnapshotPosition {
    pub(super) sequence: u64,
    pub(super) mesh_index: u64,
}

/// The changes that a stream must examine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Interest {
    Everything,
    /// The changes to these resources, which are sorted.
    Resources(Vec<ResourceRef>),
    /// The changes to this [`workload_resource`], and all that [`affects_every_envoy`] selects.
    Envoy(ResourceRef),
    /// The changes to these sorted resources, and all that [`may_extend_a_scope`] selects.
    ScopedEnvoy(Vec<ResourceRef>),
}

impl Interest {
    /// Returns the interest of a workload's client whose subscriptions reach `resources`.
    pub(super) fn new(
        dialect: Dialect,
        workload: &Name,
        resources: impl Iterator<Item = ResourceRef>,
    ) -> Self {
        if dialect == Dialect::Envoy {
            return Self::Envoy(workload_resource(workload));
        }
        let resources = [workload_resource(workload)].into_iter().chain(resources);
        let mut resources: Vec<ResourceRef> = resources.take(MAX_INDEXED_RESOURCES + 1).collect();
        if resources.len() > MAX_INDEXED_RESOURCES {
            return Self::Everything;
        }
        resources.sort();
        resources.dedup();
        resources.shrink_to_fit();
        Self::Resources(resources)
    }

    /// Returns the interest of an Envoy with a scope, whose subscriptions reach `resources`.
    pub(super) fn scoped(workload: &Name, resources: impl Iterator<Item = ResourceRef>) -> Self {
        match Self::new(Dialect::Native, workload, resources) {
            Self::Resources(resources) => Self::ScopedEnvoy(resources),
            _ => Self::Envoy(workload_resource(workload)),
        }
    }

    pub(super) const fn none() -> Self {
        Self::Resources(Vec::new())
    }

    fn resources(&self) -> &[ResourceRef] {
        match self {
            Self::Everything => &[],
            Self::Resources(resources) | Self::ScopedEnvoy(resources) => resources,
            Self::Envoy(workload) => std::slice::from_ref(workload),
        }
    }

    fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ResourceRef> {
        let is_missing =
            |resource: &&ResourceRef| other.resources().binary_search(resource).is_err();
        self.resources().iter().filter(is_missing)
    }
}

/// Returns the resource that stands for all of a workload, including its locality.
fn workload_resource(workload: &Name) -> ResourceRef {
    (
        TypeUrl::Listener,
        ListenerName::Inbound(workload.clone()).resource(),
    )
}

/// Returns whether a key wakes every Envoy with a scope. A Service or an address that it does not
/// have yet may belong to the scope. Replacing a pod changes neither.
const fn may_extend_a_scope(key: &InvalidationKey) -> bool {
    matches!(
        key,
        InvalidationKey::Service(_) | InvalidationKey::Address(_) | InvalidationKey::ClusterIps
    )
}

/// Returns whether a key wakes every Envoy without a scope. Each has the resources of all Services,
/// but none may have those of another workload or of a Gateway.
const fn affects_every_envoy(key: &InvalidationKey) -> bool {
    match key {
        InvalidationKey::Service(_)
        | InvalidationKey::Address(_)
        | InvalidationKey::Pod(..)
        | InvalidationKey::Routes(_)
        | InvalidationKey::Endpoints(_)
        | InvalidationKey::TrustRoots
        | InvalidationKey::ClusterIps => true,
        InvalidationKey::Workload(_)
        | InvalidationKey::Preload(_)
        | InvalidationKey::Gateway(_)
        | InvalidationKey::GatewayRoutes(_)
        | InvalidationKey::GatewayShard(..) => false,
    }
}

/// The streams that a change may affect: all but those in the set.
#[derive(Debug, Default)]
pub(super) struct ChangeReach(HashSet<StreamId>);

impl ChangeReach {
    pub(super) fn includes(&self, stream: StreamId) -> bool {
        !self.0.contains(&stream)
    }
}

/// The interests of all streams of a controller.
#[derive(Debug, Default)]
pub(super) struct InterestIndex {
    latest: SnapshotPosition,
    by_resource: [NameTable<BTreeSet<StreamId>>; TypeUrl::ALL.len()],
    in_everything: BTreeSet<StreamId>,
    envoys: BTreeSet<StreamId>,
    scoped_envoys: BTreeSet<StreamId>,
    /// Each paused stream, and the last snapshot before a change affected it, if one has.
    paused: HashMap<StreamId, Option<SnapshotPosition>>,
}

impl InterestIndex {
    /// Replaces a stream's interest.
    pub(super) fn update(&mut self, stream: StreamId, old: &Interest, new: &Interest) {
        for (kind, name) in old.difference(new) {
            let table = &mut self.by_resource[kind.index()];
            if let Some(streams) = table.get_mut(name) {
                streams.remove(&stream);
                if streams.is_empty() {
                    table.remove(name);
                }
            }
        }
        for (kind, name) in new.difference(old) {
            let streams = self.by_resource[kind.index()].get_or_default(name.clone());
            streams.insert(stream);
        }
        if let Some(group) = self.group(old) {
            group.remove(&stream);
        }
        if let Some(group) = self.group(new) {
            group.insert(stream);
        }
    }

    /// Returns the streams that have more interests than their resources, of the same kind.
    fn group(&mut self, interest: &Interest) -> Option<&mut BTreeSet<StreamId>> {
        match interest {
            Interest::Everything => Some(&mut self.in_everything),
            Interest::Envoy(_) => Some(&mut self.envoys),
            Interest::ScopedEnvoy(_) => Some(&mut self.scoped_envoys),
            Interest::Resources(_) => None,
        }
    }

    /// Pauses a stream that has examined the changes up to `sequence`. Returns `false` if there are
    /// later ones, which it must examine first.
    pub(super) fn pause(&mut self, stream: StreamId, sequence: u64) -> bool {
        let is_current = sequence >= self.latest.sequence;
        if is_current {
            self.paused.insert(stream, None);
        }
        is_current
    }

    /// Returns the last snapshot up to which no change has affected a paused stream.
    pub(super) fn unaffected_through(&self, stream: StreamId) -> Option<SnapshotPosition> {
        Some(self.paused.get(&stream)?.unwrap_or(self.latest))
    }

    /// Resumes a stream. Returns the same as [`Self::unaffected_through`].
    pub(super) fn resume(&mut self, stream: StreamId) -> Option<SnapshotPosition> {
        Some(self.paused.remove(&stream)?.unwrap_or(self.latest))
    }

    /// Records the next snapshot, and returns the paused streams that its change wakes.
    pub(super) fn publish(
        &mut self,
        position: SnapshotPosition,
        change: &Invalidation,
    ) -> Vec<StreamId> {
        let previous = std::mem::replace(&mut self.latest, position);
        let mut affected = match change {
            Invalidation::All => self.paused.keys().copied().collect(),
            Invalidation::Keys(keys) => self.interested_in(keys),
        };
        affected.retain(|stream| {
            let unaffected = self.paused.get_mut(stream).filter(|it| it.is_none());
            unaffected.map(|it| *it = Some(previous)).is_some()
        });
        affected
    }

    /// Returns the streams that a change may affect, if it followed the snapshot `sequence`.
    pub(super) fn reach(&self, sequence: u64, change: &Invalidation) -> ChangeReach {
        match change {
            Invalidation::Keys(keys) if sequence == self.latest.sequence => {
                let interested = HashSet::<StreamId>::from_iter(self.interested_in(keys));
                // Only a paused stream's interest is known to be current.
                let is_spared = |(stream, affected): (&StreamId, &Option<SnapshotPosition>)| {
                    (affected.is_none() && !interested.contains(stream)).then_some(*stream)
                };
                ChangeReach(self.paused.iter().filter_map(is_spared).collect())
            }
            _ => ChangeReach::default(),
        }
    }

    fn interested_in(&self, keys: &BTreeSet<InvalidationKey>) -> Vec<StreamId> {
        let mut found: Vec<StreamId> = self.in_everything.iter().copied().collect();
        if keys.iter().any(affects_every_envoy) {
            found.extend(&self.envoys);
        }
        if keys.iter().any(may_extend_a_scope) {
            found.extend(&self.scoped_envoys);
        }
        for (kind, pattern) in keys.iter().flat_map(patterns) {
            found.extend(self.by_resource[kind.index()].matching(&pattern).flatten());
        }
        found
    }
}

/// Returns the patterns of a key in all indexed dialects.
fn patterns(key: &InvalidationKey) -> Vec<(TypeUrl, NamePattern)> {
    if let InvalidationKey::Workload(workload) = key {
        let (kind, name) = workload_resource(workload);
        return vec![(kind, NamePattern::Exact(name.to_string()))];
    }
    let mut patterns = key.names(Dialect::Native);
    for pattern in key.names(Dialect::Grpc) {
        if !patterns.contains(&pattern) {
            patterns.push(pattern);
        }
    }
    patterns
}

#[cfg(test)]
mod tests;
