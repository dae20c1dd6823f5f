//! A snapshot to keep, and a new cluster from one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::state_machine::{blocking, header_of, size, write};
use super::types::{Membership, NodeId, Peer, StoredMembership, log_id};
use super::{Consistency, Raft, RaftError};
use crate::consensus::AgreementError;
use crate::model::State;
use crate::store::StoreError;
use crate::store::directory::{Directory, Membership as Served};
use crate::store::file_system::{Disk, Media};
use crate::store::log::{
    Done, LogEngine, LogOptions, OnFailure, Position, SegmentLog, Vote, path_in,
};
use crate::store::snapshot::{SnapshotFile, Snapshots};

/// The first member of a restored cluster. Its cluster id is new, so the number was never used in it.
const FIRST_NODE: NodeId = 1;
/// How long writing a snapshot may take.
const SAVE_LIMIT: Duration = Duration::from_secs(60);

/// What a restore made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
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
    pub async fn save_snapshot(&self) -> Result<SavedSnapshot, AgreementError> {
        let core = self.require_core()?;
        let confirmed = self.read(Consistency::Consistent).await;
        self.require_data()?;
        if let Err(why) = &confirmed {
            tracing::warn!(%why, "saving a snapshot that may lack the latest writes");
        }
        // openraft's own word comes a little later than the answer to a write.
        let wanted = self.0.state.borrow().log_index();
        let is_covered =
            |covered: Option<super::types::LogId>| covered.map_or(0, |id| id.index) >= wanted;
        if !is_covered(core.metrics().snapshot) {
            let (state, snapshots) = (self.0.state.borrow().clone(), core.stores.snapshots.clone());
            let room = blocking(move || Ok(snapshots.admit(size(&state)))).await;
            if let Ok(Err(full)) = room {
                let text = format!(
                    "{}; free up space on this controller's disk",
                    full.full_text()
                );
                return Err(AgreementError::Unavailable(text));
            }
        }
        // One that is being written already may have begun too early, and none is begun beside it: then it takes another.
        let mut covered = core.metrics().snapshot;
        while !is_covered(covered) {
            let asked = core.engine.trigger().snapshot().await;
            asked.map_err(|fatal| AgreementError::Unavailable(fatal.to_string()))?;
            let written = core
                .engine
                .wait(Some(SAVE_LIMIT))
                .metrics(|now| now.snapshot != covered, "a snapshot")
                .await;
            let written = written.map_err(|_| {
                AgreementError::Unavailable(
                    "timed out writing the snapshot; see the controller's log".into(),
                )
            });
            covered = written?.snapshot;
        }
        let file = core.stores.snapshots.current();
        let file =
            file.ok_or_else(|| AgreementError::Unavailable("there is nothing to save yet".into()))?;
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
) -> Result<Restored, RaftError> {
    let media: Arc<dyn Media> = Arc::new(Disk);
    let unreadable = |error: StoreError| match error.for_backup() {
        StoreError::Refused(text) => RaftError::Refused(text),
        other => RaftError::Store(other),
    };
    let file = SnapshotFile::open(snapshot).map_err(unreadable)?;
    let from_cluster = file.header().cluster.clone();
    if from_cluster == cluster {
        let text = format!(
            "the snapshot is from this same cluster ({cluster}), whose members may still be \
             running; create new secrets with `maille-controller init --keep-kek-of OLD_SECRETS`, \
             and restore with the new ones (see docs/guides/backup-and-restore.md)"
        );
        return Err(RaftError::Refused(text));
    }
    let body = file.chunks().map_err(unreadable)?.concat();
    let old = State::decode(Cursor::new(body))
        .map_err(|error| RaftError::Refused(format!("cannot read the snapshot: {error}")))?;
    check(&old).map_err(RaftError::Refused)?;
    let directory = Directory::open(data_dir, media.clone())?;
    if directory.identity().membership.is_some() || data_dir.join("log").exists() {
        let text = format!(
            "{} already contains controller data; restore into an empty directory",
            data_dir.display()
        );
        return Err(RaftError::Refused(text));
    }
    let state = old.restored(cluster, new_incarnation());
    let Some(position) = file.header().position else {
        return Err(RaftError::Refused(
            "the snapshot is from an empty cluster".into(),
        ));
    };
    let peer = Peer {
        directory: directory.id().to_string(),
        address: address.to_owned(),
    };
    let snapshots = Snapshots::open(&data_dir.join("snapshots"), media.clone())?;
    write_alone(&snapshots, cluster, &state, position, (FIRST_NODE, peer))?;
    begin_log(data_dir, &directory, media, position)?;
    directory.join(Served {
        cluster: cluster.to_owned(),
        node: FIRST_NODE,
    })?;
    Ok(Restored {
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
pub(super) fn write_alone(
    snapshots: &Snapshots,
    cluster: &str,
    state: &State,
    position: Position,
    (node, peer): (NodeId, Peer),
) -> Result<(), RaftError> {
    let members = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]));
    let members = members.map_err(|error| RaftError::Engine(error.to_string()))?;
    let id = Some(log_id(position));
    let membership = StoredMembership::new(id, members);
    write(
        snapshots,
        &header_of(cluster, state, id, &membership),
        state,
    )?;
    Ok(())
}

/// An empty log that goes on behind the snapshot's last entry, in a later term.
fn begin_log(
    data_dir: &Path,
    directory: &Directory,
    media: Arc<dyn Media>,
    position: Position,
) -> Result<(), StoreError> {
    let on_failure = OnFailure(Arc::new(|error| {
        tracing::error!(error = error.full_text(), "cannot write the Raft log")
    }));
    let options = LogOptions::new(path_in(data_dir), directory.id(), media, on_failure);
    SegmentLog::create(&options)?;
    let log = SegmentLog::open(options)?;
    durable(|done| log.save_vote(led_by(position), done))?;
    durable(|done| log.purge(position, done))
}

/// The vote for whoever led when the entry there was written: the next one is of a later term.
pub(super) const fn led_by(position: Position) -> Vote {
    Vote {
        term: position.term,
        node: position.leader,
        committed: true,
    }
}

/// Has the log write something, and waits until it is durable.
pub(super) fn durable(write: impl FnOnce(Done)) -> Result<(), StoreError> {
    let (sent, written) = std::sync::mpsc::channel();
    write(Box::new(move |result| drop(sent.send(result))));
    let ended = |_| StoreError::Closed("the log writer has stopped".into());
    written.recv().map_err(ended)?
}
