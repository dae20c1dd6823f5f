//! Backup and restore: saves a snapshot, and creates a new cluster from one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{Stream, stream};

use crate::storage::state_machine::{encoded_size, run_blocking, snapshot_header, write_snapshot};
use crate::types::{Membership, NodeId, Peer, StoredMembership, log_id};
use crate::{Consistency, Raft, RaftError};
use controller_core::consensus::ConsensusError;
use controller_core::util::telemetry::error_chain;
use controller_model::State;
use controller_store::StoreError;
use controller_store::directory::{DataDirectory, DirectoryMembership};
use controller_store::file_system::{Disk, FileSystem};
use controller_store::log::{
    Completion, LogEngine, LogOptions, OnFailure, Position, SegmentLog, Vote, log_dir,
};
use controller_store::snapshot::{SnapshotFile, SnapshotStore};

/// The first node ID of a restored cluster. The cluster ID is new, so this ID is unused.
const FIRST_NODE: NodeId = 1;
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The outcome of a restore or recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The mesh index that the cluster continues from.
    pub index: u64,
    /// The mesh's new incarnation.
    pub incarnation: u64,
    /// The ID of the cluster that the snapshot came from.
    pub from_cluster: String,
}

/// A verified snapshot for a backup.
#[derive(Debug)]
pub struct SavedSnapshot {
    pub file: SnapshotFile,
    /// Whether it may lack acknowledged writes, because no quorum confirmed it.
    pub is_stale: bool,
}

impl Raft {
    /// Saves every write that was acknowledged before the call or, without a quorum, the local
    /// state.
    pub async fn save_snapshot(&self) -> Result<SavedSnapshot, ConsensusError> {
        let core = self.require_core()?;
        let confirmed = self.read(Consistency::Consistent).await;
        self.require_data()?;
        if let Err(reason) = &confirmed {
            tracing::warn!(why = %reason, "saving a snapshot that may lack the latest writes");
        }
        // openraft's metrics lag slightly behind the response to a write.
        let target = self.0.state.borrow().log_index();
        let is_covered =
            |covered: Option<crate::types::LogId>| covered.map_or(0, |id| id.index) >= target;
        if !is_covered(core.metrics().snapshot) {
            let (state, snapshots) = (self.0.state.borrow().clone(), core.stores.snapshots.clone());
            let space = run_blocking(move || Ok(snapshots.check_space(encoded_size(&state)))).await;
            if let Ok(Err(error)) = space {
                let text = format!(
                    "{}; free up space on this controller's disk",
                    error.full_text()
                );
                return Err(ConsensusError::Unavailable(text));
            }
        }
        // A snapshot in progress may have started too early, and only one runs at a time, so
        // repeat.
        let mut covered = core.metrics().snapshot;
        while !is_covered(covered) {
            let triggered = core.engine.trigger().snapshot().await;
            triggered.map_err(|fatal| ConsensusError::Unavailable(fatal.to_string()))?;
            let written = core
                .engine
                .wait(Some(SAVE_TIMEOUT))
                .metrics(|metrics| metrics.snapshot != covered, "a snapshot")
                .await;
            let written = written.map_err(|_| {
                ConsensusError::Unavailable(
                    "timed out writing the snapshot; see the controller's log".into(),
                )
            });
            covered = written?.snapshot;
        }
        let file = core.stores.snapshots.current();
        let file =
            file.ok_or_else(|| ConsensusError::Unavailable("there is nothing to save yet".into()))?;
        Ok(SavedSnapshot {
            file,
            is_stale: confirmed.is_err(),
        })
    }
}

/// Streams a snapshot file in chunks of `size` bytes. A read error ends the stream with its text.
pub fn read_snapshot_chunks(
    file: SnapshotFile,
    size: usize,
) -> impl Stream<Item = Result<Bytes, String>> + Send + 'static {
    stream::try_unfold((file, 0u64), move |(file, offset)| async move {
        let reader = file.clone();
        let read = tokio::task::spawn_blocking(move || reader.read_raw(offset, size)).await;
        let data = read.map_err(|error| error.to_string())?;
        let data = data.map_err(|error| error.full_text())?;
        let next = offset + data.len() as u64;
        Ok((!data.is_empty()).then_some((data, (file, next))))
    })
}

/// Restores a snapshot into an empty data directory, as the first member of a new cluster. Other
/// controllers join by token.
///
/// `cluster` is the new cluster ID (from new secrets), and `address` the member's peer address.
/// `check` can reject the snapshot's contents.
pub fn restore(
    data_dir: &Path,
    snapshot: &Path,
    cluster: &str,
    address: &str,
    check: impl FnOnce(&State) -> Result<(), String>,
) -> Result<RestoreSummary, RaftError> {
    let fs: Arc<dyn FileSystem> = Arc::new(Disk);
    let read_error = |error: StoreError| match error.for_backup() {
        StoreError::Rejected(text) => RaftError::Rejected(text),
        other => RaftError::Store(other),
    };
    let file = SnapshotFile::open(snapshot).map_err(read_error)?;
    let from_cluster = file.header().cluster.clone();
    if from_cluster == cluster {
        let text = format!(
            "the snapshot is from this same cluster ({cluster}), whose members may still be \
             running; create new secrets with `maille-controller init --keep-kek-of OLD_SECRETS`, \
             and restore with the new ones (see docs/guides/backup-and-restore.md)"
        );
        return Err(RaftError::Rejected(text));
    }
    let old = State::decode(file.body().map_err(read_error)?).map_err(|error| {
        RaftError::Rejected(format!("cannot read the snapshot: {}", error_chain(&error)))
    })?;
    check(&old).map_err(RaftError::Rejected)?;
    let directory = DataDirectory::open(data_dir, fs.clone())?;
    if directory.identity().membership.is_some() || data_dir.join("log").exists() {
        let text = format!(
            "{} already contains controller data; restore into an empty directory",
            data_dir.display()
        );
        return Err(RaftError::Rejected(text));
    }
    let state = old.restored(cluster, new_incarnation());
    let Some(position) = file.header().position else {
        return Err(RaftError::Rejected(
            "the snapshot is from an empty cluster".into(),
        ));
    };
    let peer = Peer {
        directory: directory.id().to_string(),
        address: address.to_owned(),
    };
    let snapshots = SnapshotStore::open(&data_dir.join("snapshots"), fs.clone())?;
    write_single_member_snapshot(&snapshots, cluster, &state, position, (FIRST_NODE, peer))?;
    init_log(data_dir, &directory, fs, position)?;
    directory.join(DirectoryMembership {
        cluster: cluster.to_owned(),
        node: FIRST_NODE,
    })?;
    Ok(RestoreSummary {
        index: state.mesh().index(),
        incarnation: state.mesh().incarnation(),
        from_cluster,
    })
}

/// Returns an incarnation higher than all earlier ones, without relying on stored state.
pub(crate) fn new_incarnation() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

/// Writes the initial snapshot of a single-member cluster.
pub(super) fn write_single_member_snapshot(
    snapshots: &SnapshotStore,
    cluster: &str,
    state: &State,
    position: Position,
    (node, peer): (NodeId, Peer),
) -> Result<(), RaftError> {
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]));
    let members = members.map_err(|error| RaftError::Engine(error.to_string()))?;
    let id = Some(log_id(position));
    let membership = StoredMembership::new(id, members);
    write_snapshot(
        snapshots,
        &snapshot_header(cluster, state, id, &membership),
        state,
    )?;
    Ok(())
}

/// Creates an empty log that continues after the snapshot's last entry, in a later term.
fn init_log(
    data_dir: &Path,
    directory: &DataDirectory,
    fs: Arc<dyn FileSystem>,
    position: Position,
) -> Result<(), StoreError> {
    let on_failure = OnFailure(Arc::new(|error| {
        tracing::error!(error = error.full_text(), "cannot write the Raft log")
    }));
    let options = LogOptions::new(log_dir(data_dir), directory.id(), fs, on_failure);
    SegmentLog::create(&options)?;
    let log = SegmentLog::open(options)?;
    write_durably(|done| log.save_vote(vote_at(position), done))?;
    write_durably(|done| log.purge(position, done))
}

/// Returns the vote for the leader that wrote `position`, so that the next term is later.
pub(super) const fn vote_at(position: Position) -> Vote {
    Vote {
        term: position.term,
        node: position.leader,
        committed: true,
    }
}

/// Starts a log write and blocks until it is durable.
pub(super) fn write_durably(write: impl FnOnce(Completion)) -> Result<(), StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    write(Box::new(move |result| drop(sender.send(result))));
    let closed = |_| StoreError::Closed("the log writer has stopped".into());
    receiver.recv().map_err(closed)?
}
