//! Orders the pods of a list and of a watch that run at the same time. Pure: no IO and no clock.
//!
//! A new leader watches from the [`PodCheckpoint`] of the previous one, and lists only to repair.
//! No pod may go back in time meanwhile. That rests on three guarantees of the API server:
//!
//! - A watch delivers every event after its starting version, in order, or fails with `410 Gone`.
//! - All pages of a list are one snapshot, which is at least as new as the list's request.
//! - The resource versions of pods increase with every change, whatever the name and the UID.
//!
//! The versions of committed pods are never consulted. A deleted pod has none, and a restore makes
//! them meaningless.

use std::collections::{BTreeMap, HashMap};

use controller_model::{Instance, Name, PodCheckpoint};

/// An event of the watch.
#[derive(Debug)]
pub(super) struct PodChange {
    pub(super) name: Name,
    pub(super) version: u64,
    /// `None` if the pod was deleted or has stopped being relevant to the mesh.
    pub(super) pod: Option<Box<Instance>>,
}

/// The effect of a watched event.
#[derive(Debug, PartialEq)]
pub(super) enum PodUpdate {
    Upsert(Box<Instance>),
    Delete,
    /// A list has already reported the result of the event, or a later state.
    Superseded,
}

/// A watched event whose turn has come.
#[derive(Debug)]
pub(super) struct OrderedChange {
    pub(super) name: Name,
    pub(super) update: PodUpdate,
    /// A watch from this version would deliver the event again.
    pub(super) since: u64,
}

/// The progress of the watch.
#[derive(Debug, Default)]
enum Progress {
    /// There is no version to watch from until the first list ends.
    #[default]
    AwaitingList,
    /// The watch repeats events that may be older than the committed pods. They are held until it
    /// has caught up, so that a late event of an old `web-0` cannot remove its successor.
    Replaying {
        checkpoint: PodCheckpoint,
        position: u64,
        /// The last event of each pod, with the position before it.
        held: BTreeMap<Name, (u64, PodChange)>,
    },
    Following {
        position: u64,
    },
}

/// The state of the ordering during one term.
#[derive(Debug, Default)]
pub(super) struct PodOrder {
    progress: Progress,
    /// The highest version that a change to the mesh may reflect.
    newest: u64,
    /// The version of the last accepted list, which supersedes all events up to it.
    listed_version: u64,
    /// While a list is outstanding: the version as of which each pod has been reported.
    reported: Option<HashMap<Name, u64>>,
}

impl PodOrder {
    /// Continues where an earlier leader stopped.
    pub(super) fn resume(checkpoint: PodCheckpoint) -> Self {
        let position = checkpoint.resume_from;
        let progress = if position < checkpoint.newest {
            Progress::Replaying {
                checkpoint,
                position,
                held: BTreeMap::new(),
            }
        } else {
            Progress::Following { position }
        };
        Self {
            progress,
            newest: checkpoint.newest,
            ..Self::default()
        }
    }

    /// Returns the version that the watch has reached, or `None` if it cannot start yet.
    pub(super) const fn position(&self) -> Option<u64> {
        match self.progress {
            Progress::AwaitingList => None,
            Progress::Replaying { position, .. } | Progress::Following { position } => {
                Some(position)
            }
        }
    }

    /// Returns where the next leader can continue. `uncommitted` is the lowest `since` of the
    /// changes that are not committed.
    pub(super) fn checkpoint(&self, uncommitted: Option<u64>) -> Option<PodCheckpoint> {
        let released = match self.progress {
            Progress::AwaitingList => return None,
            Progress::Replaying { checkpoint, .. } => checkpoint.resume_from,
            Progress::Following { position } => position,
        };
        Some(PodCheckpoint {
            resume_from: uncommitted.map_or(released, |since| since.min(released)),
            newest: self.newest,
        })
    }

    /// Takes an event of the watch, and returns the changes that are due.
    pub(super) fn watched(&mut self, change: PodChange) -> Vec<OrderedChange> {
        let version = change.version;
        self.newest = self.newest.max(version);
        match &mut self.progress {
            Progress::AwaitingList => Vec::new(),
            Progress::Replaying { position, held, .. } => {
                held.insert(change.name.clone(), (*position, change));
                self.advance(version)
            }
            Progress::Following { position } => {
                let since = std::mem::replace(position, version);
                vec![self.release(since, change)]
            }
        }
    }

    /// Records that the watch has delivered every event up to `version`, and returns the changes
    /// that are due.
    pub(super) fn advance(&mut self, version: u64) -> Vec<OrderedChange> {
        match &mut self.progress {
            Progress::AwaitingList => Vec::new(),
            Progress::Replaying {
                checkpoint, held, ..
            } if version >= checkpoint.newest => {
                let held = std::mem::take(held).into_values();
                self.progress = Progress::Following { position: version };
                held.map(|(since, change)| self.release(since, change))
                    .collect()
            }
            Progress::Replaying { position, .. } | Progress::Following { position } => {
                *position = version;
                Vec::new()
            }
        }
    }

    /// Continues at `version`, although events before it are lost. A new list must follow. Held
    /// events are dropped, because the lost ones may have superseded them.
    pub(super) fn skip_to(&mut self, version: u64) {
        self.progress = Progress::Following { position: version };
    }

    /// Records that a list is about to be requested. An unfinished one is abandoned.
    pub(super) fn start_list(&mut self) {
        // The new list covers everything so far. Only a lagging watch can still be older than the
        // pages of an abandoned one.
        let position = self.position().unwrap_or(u64::MAX);
        let reported = self.reported.get_or_insert_default();
        reported.retain(|_, version| *version > position);
    }

    /// Takes a pod of the list at `version`. Returns whether it is the pod's newest known state.
    pub(super) fn accept_listed(&mut self, name: &Name, version: u64) -> bool {
        self.newest = self.newest.max(version);
        if self.reported_at(name) > version {
            return false;
        }
        self.report(name, version);
        true
    }

    /// Returns whether a complete list at `version` shows that a pod is gone. It does not if the
    /// pod has changed since.
    pub(super) fn is_missing(&self, name: &Name, version: u64) -> bool {
        self.reported_at(name) < version
    }

    /// Records that the list at `version` is complete. The watch can start there if it has not yet.
    pub(super) fn end_list(&mut self, version: u64) {
        self.newest = self.newest.max(version);
        if matches!(self.progress, Progress::AwaitingList) {
            self.progress = Progress::Following { position: version };
        }
    }

    /// Records that the pods which the complete list at `version` lacks are being deleted.
    pub(super) fn accept_list(&mut self, version: u64) {
        self.listed_version = version;
        self.reported = None;
    }

    fn release(&mut self, since: u64, change: PodChange) -> OrderedChange {
        let PodChange { name, version, pod } = change;
        let update = if version <= self.listed_version.max(self.reported_at(&name)) {
            PodUpdate::Superseded
        } else {
            self.report(&name, version);
            pod.map_or(PodUpdate::Delete, PodUpdate::Upsert)
        };
        OrderedChange {
            name,
            update,
            since,
        }
    }

    /// Returns 0 for a pod that has not been reported since the list started.
    fn reported_at(&self, name: &Name) -> u64 {
        let version = self.reported.as_ref().and_then(|pods| pods.get(name));
        version.copied().unwrap_or_default()
    }

    fn report(&mut self, name: &Name, version: u64) {
        if let Some(reported) = &mut self.reported {
            reported.insert(name.clone(), version);
        }
    }
}

#[cfg(test)]
mod tests;
