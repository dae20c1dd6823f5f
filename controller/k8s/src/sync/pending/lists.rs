//! Compares lists with the committed state, and guards against mass deletion.

use std::collections::BTreeSet;

use super::{ItemKey, ObservedItem, PendingChanges, same_pod};
use crate::client::watch::WatchedKind;
use crate::ingresses::is_generated;
use crate::translate::endpoint_slices::is_from_slice;
use controller_model::State;

/// Share of a kind's objects that one list may delete. A list that lacks more is probably wrong.
const MAX_MISSING_PERCENT: usize = 30;
/// Number of objects that a list may always delete, so that a small namespace is removed at once.
const MIN_MISSING_LIMIT: usize = 10;

/// The outcome of applying a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListOutcome {
    Accepted,
    /// The list lacks so many objects that none is deleted until a second list confirms it.
    Unconfirmed {
        missing: usize,
        total: usize,
    },
}

impl PendingChanges {
    /// Applies a complete list of one kind. Objects that it lacks are deleted, whether committed or
    /// pending.
    pub(crate) fn apply_list(
        &mut self,
        kind: WatchedKind,
        seen: impl IntoIterator<Item = ObservedItem>,
        state: &State,
    ) -> ListOutcome {
        let mut listed = BTreeSet::new();
        for item in seen {
            listed.insert(item.key());
            self.upsert_listed(item, state);
        }
        self.end_list(kind, |key| !listed.contains(key), state)
    }

    /// Records an object of a list.
    pub(crate) fn upsert_listed(&mut self, item: ObservedItem, state: &State) {
        // Holding every unchanged pod would double the leader's memory. A pending change is
        // replaced even so, because a failed proposal of it may still commit.
        if !is_committed_pod(&item, state) || self.pending.contains_key(&item.key()) {
            self.upsert(item);
        }
    }

    /// Deletes the committed and the pending objects that a complete list of one kind lacks.
    pub(crate) fn end_list(
        &mut self,
        kind: WatchedKind,
        is_missing: impl Fn(&ItemKey) -> bool,
        state: &State,
    ) -> ListOutcome {
        self.mark_listed(kind);
        let mut total = 0;
        let mut missing = BTreeSet::new();
        for key in committed_keys(kind, state) {
            total += 1;
            if is_missing(&key) {
                missing.insert(key);
            }
        }
        // A failed proposal of a new object may still commit, so the object needs a deletion too.
        self.pending.retain(|key, seen| {
            let new = seen
                .take_if(|seen| seen.kind() == kind && is_missing(key) && !missing.contains(key));
            // A committed object with that key was generated from an Ingress, and must stay.
            new.is_none()
                || !matches!(key, ItemKey::Object(it) if state.observed().contains_key(it))
        });
        let limit = MIN_MISSING_LIMIT.max(total * MAX_MISSING_PERCENT / 100);
        // Under churn, a few more objects have disappeared since the unconfirmed list.
        let previously_missing = self.unconfirmed.remove(&kind).unwrap_or_default();
        if missing.difference(&previously_missing).count() > limit {
            let unconfirmed = ListOutcome::Unconfirmed {
                missing: missing.len(),
                total,
            };
            self.unconfirmed.insert(kind, missing);
            return unconfirmed;
        }
        for key in missing {
            self.delete(key);
        }
        ListOutcome::Accepted
    }
}

/// Whether an item is a pod that the state has in the same form.
fn is_committed_pod(item: &ObservedItem, state: &State) -> bool {
    let ObservedItem::Pod(pod) = item else {
        return false;
    };
    let committed = state.mesh().instance(&pod.name);
    committed.is_some_and(|committed| same_pod(committed, pod))
}

/// Returns the keys of all committed objects of a kind that came from Kubernetes.
fn committed_keys(kind: WatchedKind, state: &State) -> Box<dyn Iterator<Item = ItemKey> + '_> {
    let mesh = state.mesh();
    match kind {
        WatchedKind::Namespaces => {
            let names = mesh.k8s_namespaces().iter().cloned();
            Box::new(names.map(ItemKey::Namespace))
        }
        WatchedKind::Objects(kind) => {
            // No list contains the objects that are generated from Ingresses.
            let entries = state.observed().iter();
            let listed =
                entries.filter(move |(key, source)| key.kind() == kind && !is_generated(source));
            Box::new(listed.map(|(key, _)| ItemKey::Object(key.clone())))
        }
        WatchedKind::Pods | WatchedKind::Slices => {
            let is_slice = kind == WatchedKind::Slices;
            let entries = mesh.instances().iter();
            let observed = entries.filter(|(_, entry)| entry.instance.source.is_some());
            let of_kind =
                observed.filter(move |(_, entry)| is_from_slice(&entry.instance) == is_slice);
            Box::new(of_kind.map(|(name, _)| ItemKey::Pod(name.clone())))
        }
        WatchedKind::PodChanges
        | WatchedKind::Nodes
        | WatchedKind::Grants
        | WatchedKind::Versions => Box::new(std::iter::empty()),
    }
}
