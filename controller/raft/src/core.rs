//! The running Raft node: the openraft engine, its stores, its timers and its published status.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;
use tokio::sync::{Notify, watch};

use super::RaftError;
use super::leadership::losses::LeadershipLosses;
use super::leadership::progress::FollowerProgress;
use super::recovery::divergence::DivergenceCheck;
use super::settings::RaftSettings;
use super::settings::Timing;
use super::storage::issuance_gaps::ArchiveGaps;
use super::storage::log_store::LogStore;
use super::storage::state_machine::StateMachine;
use super::transport::network::Network;
use super::types::{Membership, NodeId, Peer, Types};
use controller_model::State;
use controller_store::StoreError;
use controller_store::commit_hint::CommitHint;
use controller_store::directory::DataDirectory;
use controller_store::log::{LogEngine, LogOptions, Position, log_dir};
use controller_store::snapshot::SnapshotStore;
use controller_store::table::Tables;
use controller_store::table_repair::{self, IncompleteMarker};

pub(super) type Engine = openraft::Raft<Types, StateMachine>;
pub(super) type EngineMetrics = openraft::RaftMetrics<Types>;

/// The on-disk stores, opened and validated.
#[derive(Debug)]
pub struct Stores {
    pub(super) log: Arc<dyn LogEngine>,
    pub(super) tables: Arc<Tables>,
    pub(super) incomplete: Arc<IncompleteMarker>,
    pub(super) snapshots: SnapshotStore,
}

/// This controller's view of the current leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The leader's node ID.
    pub leader: Option<NodeId>,
    /// Whether this controller is the leader.
    pub is_leader: bool,
    pub term: u64,
}

/// A running member of the cluster.
#[derive(Debug)]
pub struct RaftNode {
    pub(super) engine: Engine,
    pub(super) node: NodeId,
    pub(super) directory: String,
    pub(super) network: Network,
    pub(super) stores: Stores,
    /// No votes are granted before this: a vote from before a restart may still back a leader
    /// lease.
    pub(super) may_vote_at: Instant,
    /// The committed voter set, which determines the cluster's fault tolerance.
    pub(super) voters: watch::Sender<BTreeSet<NodeId>>,
    pub(super) divergence: Arc<DivergenceCheck>,
    /// When a leader last contacted this node.
    leader_contact: Mutex<Instant>,
    /// Notified when a replication stream from the leader closes abruptly.
    pub(super) leader_stream_broken: Notify,
    pub(super) progress: Mutex<FollowerProgress>,
    pub(super) losses: Mutex<LeadershipLosses>,
    pub(super) archive_gaps: Mutex<ArchiveGaps>,
    pub(super) timing: Timing,
}

impl Stores {
    pub(super) fn open(
        settings: &RaftSettings,
        directory: &DataDirectory,
    ) -> Result<Self, StoreError> {
        let fs = directory.fs().clone();
        let path = directory.path();
        let options = LogOptions {
            segment_bytes: settings.segment_bytes,
            ..LogOptions::new(
                log_dir(path),
                directory.id(),
                fs.clone(),
                settings.on_failure.clone(),
            )
        };
        let snapshots = SnapshotStore::open(&path.join("snapshots"), fs.clone())?;
        let log = (settings.open_log.0)(options)?;
        check_coverage(path, log.as_ref(), &snapshots)?;
        // The tables come last, so that a directory that is rejected stays unchanged.
        let (tables, incomplete) =
            table_repair::open_or_rebuild(&path.join("tables"), fs, &settings.on_failure)?;
        Ok(Self {
            log,
            tables: Arc::new(tables),
            incomplete: Arc::new(incomplete),
            snapshots,
        })
    }

    /// Returns the last stored position. A snapshot installed just before exit may be ahead of the
    /// log.
    pub(super) fn last_position(&self) -> Position {
        let covered = snapshot_position(&self.snapshots);
        self.log.state().last.max(covered).unwrap_or_default()
    }
}

fn snapshot_position(snapshots: &SnapshotStore) -> Option<Position> {
    snapshots.current()?.header().position
}

/// Checks that a snapshot covers all purged entries.
fn check_coverage(
    path: &std::path::Path,
    log: &dyn LogEngine,
    snapshots: &SnapshotStore,
) -> Result<(), StoreError> {
    let purged = log.state().purged.map_or(0, |purged| purged.index);
    if purged > snapshot_position(snapshots).map_or(0, |covered| covered.index) {
        let message = format!(
            "the log starts after entry {purged}, but no readable snapshot covers the entries up to it"
        );
        return Err(StoreError::corrupt(&path.join("snapshots"), message));
    }
    Ok(())
}

impl RaftNode {
    pub(super) async fn start(
        settings: &RaftSettings,
        directory: &DataDirectory,
        stores: Stores,
        node: NodeId,
        network: Network,
        state: watch::Sender<Arc<State>>,
    ) -> Result<Self, RaftError> {
        let config = settings.config()?;
        let had_voted = stores.log.state().vote.is_some();
        let mut log = LogStore::new(
            stores.log.clone(),
            stores.tables.clone(),
            CommitHint::open(stores.tables.path())?,
            Some(stores.snapshots.clone()),
        );
        let committed = log.read_committed().await;
        let committed = committed.map_err(|error| RaftError::Engine(error.to_string()))?;
        let voters = watch::Sender::default();
        let divergence = Arc::<DivergenceCheck>::default();
        let machine = StateMachine::new(
            settings.cluster.clone(),
            stores.snapshots.clone(),
            stores.tables.clone(),
            state,
            voters.clone(),
            divergence.clone(),
        )
        .with_replay_until(committed);
        let engine = Engine::new(node, Arc::new(config), network.clone(), log, machine)
            .await
            .map_err(|fatal| RaftError::Engine(fatal.to_string()))?;
        let wait = if had_voted {
            settings.timing.election_max
        } else {
            Duration::ZERO
        };
        Ok(Self {
            engine,
            node,
            directory: directory.id().to_string(),
            network,
            stores,
            may_vote_at: Instant::now() + wait,
            voters,
            divergence,
            leader_contact: Mutex::new(Instant::now()),
            leader_stream_broken: Notify::new(),
            archive_gaps: Mutex::default(),
            progress: Mutex::default(),
            losses: Mutex::default(),
            timing: settings.timing,
        })
    }

    pub(super) fn may_vote(&self) -> bool {
        Instant::now() >= self.may_vote_at
    }

    fn leader_contact(&self) -> MutexGuard<'_, Instant> {
        self.leader_contact.lock()
    }

    pub(super) fn record_leader_contact(&self) {
        *self.leader_contact() = Instant::now();
    }

    /// Handles an abruptly closed stream from `node`.
    pub(super) fn on_stream_broken(&self, node: NodeId) {
        if self.metrics().current_leader == Some(node) {
            self.leader_stream_broken.notify_one();
        }
    }

    pub(super) fn last_leader_contact(&self) -> Instant {
        *self.leader_contact()
    }

    pub(super) fn since_leader_contact(&self) -> Duration {
        self.last_leader_contact().elapsed()
    }

    pub(super) fn metrics(&self) -> EngineMetrics {
        self.engine.metrics().borrow_watched().clone()
    }

    /// Returns the term of the last applied entry, if this node appended it and still leads.
    pub(super) fn leader_term(&self) -> Option<u64> {
        let metrics = self.engine.metrics();
        let current = metrics.borrow_watched();
        let author = &current.last_applied.as_ref()?.leader_id;
        let is_current = (author.term, author.node_id) == (current.current_term, self.node);
        (is_current && leadership(&current).is_leader).then_some(author.term)
    }

    /// Returns the latest membership in the log.
    pub(super) fn membership(&self) -> Membership {
        self.metrics().membership_config.membership().clone()
    }

    /// Returns a member's address and directory. Runs for every RPC, so it clones nothing else.
    pub(super) fn peer(&self, node: NodeId) -> Option<Peer> {
        let metrics = self.engine.metrics();
        let current = metrics.borrow_watched();
        current
            .membership_config
            .membership()
            .get_node(&node)
            .cloned()
    }

    pub(super) fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.membership()
            .nodes()
            .map(|(id, peer)| (*id, peer.clone()))
            .collect()
    }

    /// On the leader, returns the current term and the match index of `node`.
    pub(super) fn match_index(&self, node: NodeId) -> Option<(u64, u64)> {
        let metrics = self.metrics();
        let matched = metrics.replication.as_ref()?.get(&node)?.as_ref()?;
        let is_leader = metrics.vote.committed;
        is_leader.then_some((metrics.vote.leader_id.term, matched.index))
    }

    /// Returns the IDs of all members except this one.
    pub(super) fn other_members(&self) -> impl Iterator<Item = NodeId> {
        self.peers().into_keys().filter(|id| *id != self.node)
    }
}

pub(super) fn leadership(metrics: &EngineMetrics) -> Leadership {
    let is_leader = metrics.state == ServerState::Leader;
    Leadership {
        leader: metrics.current_leader,
        is_leader: is_leader && metrics.current_leader == Some(metrics.id),
        term: metrics.current_term,
    }
}
