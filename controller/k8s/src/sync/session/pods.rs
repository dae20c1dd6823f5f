//! The part of the sync loop that takes pods from their list and their watch to the pending
//! changes, in the order that `PodOrder` decides.

use tokio::time::Instant;

use super::SyncSession;
use crate::client::watch::WatchedKind;
use crate::sync::pending::{ItemKey, ListOutcome, ObservedItem};
use crate::sync::pod_order::{OrderedChange, PodUpdate};
use crate::sync::pod_sources::PodSource;
use crate::sync::sources::PodEvent;
use controller_model::k8s_sync::POD_CHECKPOINT_LEVEL;
use controller_model::upgrade::UNNAMED_PORTS_LEVEL;
use controller_model::{Instance, Observe, PodCheckpoint, State};

impl SyncSession<'_> {
    pub(super) fn pod_source(&self) -> PodSource {
        PodSource {
            client: self.syncer.client.clone(),
            trust_domain: self.trust_domain.clone(),
            linkerd_domain: self.syncer.linkerd_domain.clone(),
        }
    }

    pub(super) fn handle_pod_event(&mut self, event: PodEvent, state: &State) {
        match event {
            PodEvent::Watched(change) => {
                let due = self.pod_order.watched(change);
                self.apply_pod_changes(due, state);
            }
            PodEvent::Bookmark(version) => {
                let due = self.pod_order.advance(version);
                self.apply_pod_changes(due, state);
            }
            PodEvent::Skipped(version) => {
                self.pod_order.skip_to(version);
                // A list that is running may be older than some of the lost events.
                self.to_relist.insert(WatchedKind::Pods);
            }
            PodEvent::ListStarted => self.pod_order.start_list(),
            PodEvent::Listed { version, pod } => {
                if self.pod_order.accept_listed(&pod.name, version) {
                    let pod = self.locate(pod, state);
                    self.pending.upsert_listed(pod, state);
                }
            }
            PodEvent::ListEnded(version) => self.end_pod_list(version, state),
        }
    }

    fn apply_pod_changes(&mut self, changes: Vec<OrderedChange>, state: &State) {
        for change in changes {
            match change.update {
                PodUpdate::Upsert(pod) => self.pending.upsert(self.locate(pod, state)),
                PodUpdate::Delete => self.pending.delete(ItemKey::Pod(change.name.clone())),
                PodUpdate::Superseded => {}
            }
            self.pending.mark_watched(change.name, change.since);
        }
    }

    fn end_pod_list(&mut self, version: u64, state: &State) {
        let order = &self.pod_order;
        let is_missing =
            |key: &ItemKey| matches!(key, ItemKey::Pod(name) if order.is_missing(name, version));
        let outcome = self.pending.end_list(WatchedKind::Pods, is_missing, state);
        self.report_list(WatchedKind::Pods, outcome);
        if self.pod_order.position().is_none() {
            self.to_relist.insert(WatchedKind::PodChanges);
        }
        self.pod_order.end_list(version);
        if outcome == ListOutcome::Accepted {
            self.pod_order.accept_list(version);
        }
    }

    /// Gives a pod the locality of its node. On a node that is not known yet, it keeps its own.
    fn locate(&self, mut pod: Box<Instance>, state: &State) -> ObservedItem {
        let localities = self.localities.lock();
        let locality = localities.get(&pod.node).or_else(|| {
            let committed = state.mesh().instance(&pod.name)?;
            (committed.node == pod.node).then_some(&committed.locality)
        });
        pod.locality = locality.cloned().unwrap_or_default();
        // An older controller would store the pod without its unnamed ports.
        if state.mesh().level() < UNNAMED_PORTS_LEVEL {
            pod.unnamed_ports.clear();
        }
        ObservedItem::Pod(pod)
    }

    /// Returns where the next leader can continue once `batch` is committed.
    pub(super) fn checkpoint_after(&self, batch: &Observe, state: &State) -> Option<PodCheckpoint> {
        if state.mesh().level() < POD_CHECKPOINT_LEVEL {
            return None;
        }
        let uncommitted = self.pending.watched_since(batch, state);
        self.pod_order.checkpoint(uncommitted)
    }

    /// Returns whether the checkpoint must be written although no change is.
    pub(super) fn is_checkpoint_due(&self, state: &State) -> bool {
        let current = self.checkpoint_after(&Observe::default(), state);
        let stored = state.pod_checkpoint();
        current.is_some_and(|current| self.checkpoints.is_due(current, stored, Instant::now()))
    }
}
