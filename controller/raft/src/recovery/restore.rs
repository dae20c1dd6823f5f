//! Creates a new cluster from a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::RaftError;
use crate::storage::state_machine::{issuance_row, snapshot_header, write_snapshot};
use crate::types::{Membership, NodeId, Peer, StoredMembership, log_id};
use controller_core::util::telemetry::error_chain;
use controller_model::State;
use controller_store::StoreError;
use controller_store::directory::{DataDirectory, DirectoryMembership};
use controller_store::file_system::{Disk, FileSystem};
use controller_store::log::{
    Completion, LogEngine, LogOptions, OnFailure, Position, SegmentLog, Vote, log_dir,
};
use controller_store::snapshot::{SnapshotFile, SnapshotStore};
use controller_store::table::Tables;

/// The first node ID of a restored cluster. The cluster ID is new, so this ID is unused.
const FIRST_NODE: NodeId = 1;
/// The issuance records in one durable write.
const ARCHIVE_BATCH: usize = 8_192;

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
    restore_archive(&file, data_dir, fs.clone())?;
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

/// Copies the records of expired certificates from a backup, a batch at a time.
fn restore_archive(
    backup: &SnapshotFile,
    data_dir: &Path,
    fs: Arc<dyn FileSystem>,
) -> Result<(), StoreError> {
    // Each write returns its own failure.
    let tables = Tables::open(&data_dir.join("tables"), fs, OnFailure(Arc::new(|_| ())))?;
    let (mut rows, mut written) = (Vec::new(), Ok(()));
    let decoded = State::decode_backup(backup.body()?, |record| {
        if written.is_ok() {
            rows.push(issuance_row(&record));
        }
        if rows.len() == ARCHIVE_BATCH {
            written = write_durably(|done| tables.write(std::mem::take(&mut rows), done));
        }
    });
    decoded.map_err(|error| StoreError::corrupt(backup.path(), error_chain(&error)))?;
    written?;
    write_durably(|done| tables.write(rows, done))
}

/// Returns an incarnation higher than all earlier ones, without relying on stored state.
pub(crate) fn new_incarnation() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}

/// Writes the initial snapshot of a single-member cluster.
pub(crate) fn write_single_member_snapshot(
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

/// Starts a write and blocks until it is durable.
pub(super) fn write_durably(write: impl FnOnce(Completion)) -> Result<(), StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    write(Box::new(move |result| drop(sender.send(result))));
    let closed = |_| StoreError::Closed("the log writer has stopped".into());
    receiver.recv().map_err(closed)?
}
