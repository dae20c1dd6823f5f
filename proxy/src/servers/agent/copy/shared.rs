//! The handle through which the agent's tasks share the copy, and the task that saves it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proxy_core::util::supervise::Tasks;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::disk::CopyFile;
use super::store::ConfigCopy;

/// The changes within this time are saved together.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// The longest that the disk delays an ACK, as in a sidecar.
const SAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// The copy of the relayed configuration. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SharedCopy(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    copy: Mutex<ConfigCopy>,
    /// Has the copy's revision, and also reports changes to its streams.
    changes: watch::Sender<u64>,
    /// The revision that is on disk.
    saved: watch::Sender<u64>,
    /// Ends the delay before a save.
    hurry: Notify,
}

impl SharedCopy {
    /// Loads the copy from a data directory, and starts saving its changes. `owner` describes
    /// whatever selects the workload's policies; a copy with another one is ignored.
    pub(crate) fn start(directory: &Path, owner: String, tasks: &Tasks) -> Self {
        let file = CopyFile::new(directory, owner);
        let shared = Self(Arc::new(Inner {
            copy: Mutex::new(file.load()),
            changes: watch::Sender::default(),
            saved: watch::Sender::default(),
            hurry: Notify::new(),
        }));
        tasks.spawn_vital(
            "agent copy",
            shared.clone().save_changes(file, tasks.stopping()),
        );
        shared
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&ConfigCopy) -> T) -> T {
        read(&self.0.copy.lock())
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut ConfigCopy) -> T) -> T {
        let mut copy = self.0.copy.lock();
        let result = change(&mut copy);
        self.0.changes.send_replace(copy.revision);
        result
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Waits, within a limit, until the current resources are on disk.
    pub(super) async fn flush(&self) {
        let revision = self.read(|copy| copy.revision);
        let mut saved = self.0.saved.subscribe();
        if *saved.borrow() < revision {
            self.0.hurry.notify_one();
            drop(timeout(SAVE_TIMEOUT, saved.wait_for(|saved| *saved >= revision)).await);
        }
    }

    async fn save_changes(self, file: CopyFile, stopping: CancellationToken) {
        let mut changes = self.changes();
        loop {
            let saved = *self.0.saved.borrow();
            let due = async {
                drop(changes.wait_for(|revision| *revision > saved).await);
                tokio::select! {
                    () = sleep(SAVE_DELAY) => {}
                    () = self.0.hurry.notified() => {}
                }
            };
            let is_stopping = stopping.run_until_cancelled(due).await.is_none();

            let (revision, resources, node) =
                self.read(|copy| (copy.revision, copy.resources.clone(), copy.node.clone()));
            if revision > saved {
                let file = file.clone();
                spawn_blocking(move || file.save(&resources, node))
                    .await
                    .ok();
                self.0.saved.send_replace(revision);
            }
            if is_stopping {
                return;
            }
        }
    }
}
