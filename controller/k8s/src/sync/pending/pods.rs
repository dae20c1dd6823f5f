//! The pending changes of pods: their localities, and those that the watch has reported.

use std::collections::{BTreeMap, BTreeSet};

use super::{ItemKey, ObservedItem, PendingChanges};
use controller_model::{Instance, Kind, Name, Observe, State};

impl PendingChanges {
    /// Records that the watch has reported the pending change of a pod, in its first event after
    /// the version `since`.
    pub(crate) fn mark_watched(&mut self, name: Name, since: u64) {
        self.watched.insert(name, since);
    }

    /// Returns the version from which a watch would report again the changes that remain after
    /// `batch`, or `None` if none remain.
    pub(crate) fn watched_since(&self, batch: &Observe, state: &State) -> Option<u64> {
        let upserts = BTreeMap::from_iter(batch.pods.iter().map(|pod| (&pod.name, pod)));
        let deletions = BTreeSet::from_iter(&batch.deleted_pods);
        let remains = |name: &Name| match self.pending.get(&ItemKey::Pod(name.clone())) {
            None => false,
            Some(Some(ObservedItem::Pod(pod))) => {
                upserts.get(name) != Some(&&**pod) && !awaits_user(name, state)
            }
            Some(_) => !deletions.contains(name),
        };
        let remaining = self.watched.iter().filter(|(name, _)| remains(name));
        remaining.map(|(_, since)| *since).min()
    }

    /// Updates the pending and the committed pods of the nodes whose locality has changed.
    pub(crate) fn set_localities(&mut self, by_node: &BTreeMap<String, String>, state: &State) {
        if by_node.is_empty() {
            return;
        }
        let relocated = |pod: &Instance| {
            let locality = by_node.get(&pod.node)?;
            (*locality != pod.locality && pod.is_pod()).then(|| {
                let locality = locality.clone();
                ObservedItem::Pod(Box::new(Instance {
                    locality,
                    ..pod.clone()
                }))
            })
        };
        for item in self.pending.values_mut().flatten() {
            if let ObservedItem::Pod(pod) = item
                && let Some(changed) = relocated(pod)
            {
                *item = changed;
            }
        }
        let committed = state.mesh().instances().values();
        for item in committed.filter_map(|entry| relocated(&entry.instance)) {
            if !self.pending.contains_key(&item.key()) {
                self.upsert(item);
            }
        }
    }
}

/// Whether a pod waits until a user removes a host with its name, or the Services that were applied
/// to its namespace. That may never happen, so the next leader finds such a pod in its list.
fn awaits_user(name: &Name, state: &State) -> bool {
    let mesh = state.mesh();
    if mesh.is_k8s_namespace(&name.namespace) {
        mesh.instance(name).is_some_and(|it| it.source.is_none())
    } else {
        mesh.first_in_namespace(Kind::Service, &name.namespace)
            .is_some()
    }
}
