//! A snapshot to keep, and a new cluster from one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::state_machine::{encoded_size, run_blocking, snapshot_header, write_snapshot};
use super::types::{Membership, NodeId, Peer, StoredMembership, log_id};
use super::{Consistency, Raft, RaftError};
use crate::consensus::ConsensusError;
use crate::model::State;
use crate::store::StoreError;
use crate::store::directory::{DataDirectory, DirectoryMembership};
use crate::store::file_system::{Disk, FileSystem};
use crate::store::log::{
    Completion, LogEngine, LogOptions, OnFailure, Position, SegmentLog, Vote, log_dir,
};
use crate::store::snapshot::{SnapshotFile, SnapshotStore};

/// The first member of a restored cluster. Its cluster id is new, so the number was never used in it.
const FIRST_NODE: NodeId = 1;
/// How long writing a snapshot may take.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// What a restore made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The mesh index that it goes on from.
    pub index: u64,
    /// The mesh's new incarnation.
    pub incarnation: u64,
    /// The cluster that the snapshot was of.
    pub from_cluster: String,
}

/// A verified snapshot for a backup.
#[derive(Debug)]
pub struct SavedSnapshot {
    /// The snapshot.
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
        // openraft's own word comes a little later than the answer to a write.
        let target = self.0.state.borrow().log_index();
        let is_covered =
            |covered: Option<super::types::LogId>| covered.map_or(0, |id| id.index) >= target;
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
        // One that is being written already may have begun too early, and none is begun beside it: then it takes another.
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

/// Makes a new cluster of one from a snapshot: an empty data directory becomes its first member. Others join it by token.
///
/// `cluster` is the new cluster's id (from new secrets), `address` the first member's peer address. `check` may refuse what the snapshot holds.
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
    let body = file.chunks().map_err(read_error)?.concat();
    let old = State::decode(Cursor::new(body))
        .map_err(|error| RaftError::Rejected(format!("cannot read the snapshot: {error}")))?;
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

/// Higher than in any life before, without anybody's memory.
pub(super) fn new_incarnation() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

/// Writes the snapshot that a cluster of one member goes on from.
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

/// An empty log that goes on behind the snapshot's last entry, in a later term.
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

/// The vote for whoever led when the entry there was written: the next one is of a later term.
pub(super) const fn vote_at(position: Position) -> Vote {
    Vote {
        term: position.term,
        node: position.leader,
        committed: true,
    }
}

/// Has the log write something, and waits until it is durable.
pub(super) fn write_durably(write: impl FnOnce(Completion)) -> Result<(), StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    write(Box::new(move |result| drop(sender.send(result))));
    let closed = |_| StoreError::Closed("the log writer has stopped".into());
    receiver.recv().map_err(closed)?
}
