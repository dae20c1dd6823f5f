//! Raft consensus: openraft on top of `store`, with `maille.v1.Peer` as its transport and the
//! committed state published through a `watch` channel.
//!
//! Only this crate links openraft. Raft, its log and its RPCs run on a dedicated runtime, so that
//! a burst of handshakes elsewhere cannot cause an election.

mod share_table;
mod storage;
mod transport;
mod membership;
mod leadership;
mod recovery;
mod consensus;
mod core;
mod phase;
mod propose;
mod read;
mod settings;
mod shares;
mod status;
mod types;

use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use xds_api::node::LEVEL;

use controller_core::consensus::{ConsensusError, LeaseSink};
use controller_core::security::peer_ca::PeerTls;
use controller_core::security::tls::{AcceptLimits, accept};
use controller_core::util::supervise::Stage;
use controller_model::State;
use controller_store::directory::DataDirectory;
use controller_store::disk_space::DiskMonitor;
use controller_store::{StoreError, upgrade_marker};
use share_table::ShareTable;

use self::core::{RaftNode, Stores};
use membership::rollback_window::PendingChanges;
use propose::{QUEUE_CAPACITY, QueuedProposal};
use recovery::match_index::MatchIndexes;
use transport::network::{LocalIdentity, Network, PeerConnections};
use transport::service;

pub(crate) use self::core::Leadership;
pub use membership::members::MembershipError;
pub use phase::Phase;
pub use read::{Consistency, StateRead};
pub use recovery::fencing::check_resumable;
pub use recovery::recover::RecoverySource;
pub(crate) use recovery::restore::RestoreSummary;
pub use recovery::restore::restore;
pub use settings::OpenLog;
pub use settings::Timing;
pub use settings::{AdvertisedAddresses, RaftSettings};
pub use status::MemberStatus;
pub use storage::issuance_retention::ArchiveUsage;
pub use transport::link::{PeerLink, PeerQueryHandler, PeerTapStream, SecretsHandler};
pub(crate) use types::NodeId;

/// Worker threads for Raft, its RPCs and its TLS. An entry passes through a dozen tasks in turn, so
/// a second thread adds wake-ups rather than throughput. Slow work must use a blocking thread.
const THREADS: usize = 1;
/// How long a request waits for a leader: two failed elections and a successful one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before a retry after a transient failure.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Shutdown timeout for the engine, and for blocking work such as writing a snapshot.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Peer connections are few and long-lived, so low handshake limits are enough.
const PEER_LIMITS: AcceptLimits = AcceptLimits {
    handshakes: 16,
    per_second: 50,
    burst: 100,
};
/// Keepalive interval and timeout. A connection to a dead host closes after their sum.
const PEER_KEEPALIVE: Duration = Duration::from_secs(15);

/// An error that prevents this controller from taking part in the cluster.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    #[error("cannot use the store")]
    Store(#[from] StoreError),
    /// The runtime or the peer port could not be set up.
    #[error("cannot {0}")]
    Io(&'static str, #[source] std::io::Error),
    #[error("invalid Raft settings: {0}")]
    Settings(String),
    #[error("cannot start Raft: {0}")]
    Engine(String),
    /// The cluster rejected this controller.
    #[error("{0}")]
    Rejected(String),
}

/// A handle to the local Raft node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Raft(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: RaftSettings,
    directory: Arc<DataDirectory>,
    connections: PeerConnections,
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
    stage: Stage,
    core: watch::Sender<Option<Arc<RaftNode>>>,
    state: watch::Sender<Arc<State>>,
    leadership: watch::Sender<Leadership>,
    /// Whether this controller is the leader of a mesh that it serves.
    is_leader: watch::Sender<bool>,
    /// The current term, while `is_leader` holds.
    term: watch::Sender<Option<u64>>,
    proposals: mpsc::Sender<QueuedProposal>,
    queue: Mutex<Option<mpsc::Receiver<QueuedProposal>>>,
    leases: OnceLock<Arc<dyn LeaseSink>>,
    queries: OnceLock<Arc<dyn PeerQueryHandler>>,
    secrets: OnceLock<Arc<dyn SecretsHandler>>,
    /// The shares of mesh-wide rate limits, while this controller is the leader.
    shares: Mutex<ShareTable>,
    /// `Running` only while there is a `core`.
    phase: watch::Sender<Phase>,
    /// Whether this controller believes that it is a learner waiting for promotion.
    is_catching_up: watch::Sender<bool>,
    match_indexes: MatchIndexes,
    /// The issuance records that were removed for lack of disk space.
    records_pruned_early: AtomicU64,

    /// The start of the rollback window, in Unix seconds.
    upgraded_at: watch::Sender<Option<i64>>,
    /// The latest count, while the upgrade can be finalized.
    pending_changes: watch::Sender<Option<PendingChanges>>,
    /// The further pending changes, which only the reports of proxies show. `None` while unknown.
    reported_changes: watch::Sender<Option<usize>>,
    /// Serializes member removals, because each one counts the remaining members.
    removal_lock: tokio::sync::Mutex<()>,
}

impl Raft {
    /// Opens the store, serves the peer port, and resumes, founds or joins the cluster in the
    /// background.
    ///
    /// `directory` is the data directory and `listener` the peer port. Stopping `stage` stops the
    /// node.
    pub async fn start(
        settings: RaftSettings,
        directory: Arc<DataDirectory>,
        listener: std::net::TcpListener,
        tls: &PeerTls,
        stage: Stage,
    ) -> Result<Self, RaftError> {
        settings.config()?;
        let stores = {
            let (settings, directory) = (settings.clone(), directory.clone());
            let task = tokio::task::spawn_blocking(move || Stores::open(&settings, &directory));
            task.await
                .map_err(|e| RaftError::Io("open the store", std::io::Error::other(e)))??
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("raft")
            .enable_all()
            .build()
            .map_err(|e| RaftError::Io("start the Raft threads", e))?;
        let (proposals, queue) = mpsc::channel(QUEUE_CAPACITY);
        let timing = settings.timing;
        let raft = Self(Arc::new(Inner {
            upgraded_at: watch::Sender::new(upgrade_marker::read(&directory, LEVEL)),
            pending_changes: watch::Sender::default(),
            reported_changes: watch::Sender::new(Some(0)),
            settings,
            directory,
            connections: PeerConnections::new(tls.client.clone(), runtime.handle().clone(), timing),
            handle: runtime.handle().clone(),
            runtime: Mutex::new(Some(runtime)),
            stage,
            core: watch::Sender::new(None),
            state: watch::Sender::new(Arc::default()),
            leadership: watch::Sender::default(),
            is_leader: watch::Sender::default(),
            term: watch::Sender::default(),
            proposals,
            queue: Mutex::new(Some(queue)),
            leases: OnceLock::new(),
            queries: OnceLock::new(),
            secrets: OnceLock::new(),
            shares: Mutex::default(),
            phase: watch::Sender::new(Phase::Starting),
            is_catching_up: watch::Sender::new(true),
            records_pruned_early: AtomicU64::new(0),
            match_indexes: MatchIndexes::default(),
            removal_lock: tokio::sync::Mutex::default(),
        }));
        raft.serve(listener, tls)?;
        raft.spawn("bootstrap", raft.clone().bootstrap(stores));
        Ok(raft)
    }

    /// Starts the peer server, which must run before the cluster exists.
    fn serve(&self, listener: std::net::TcpListener, tls: &PeerTls) -> Result<(), RaftError> {
        let _guard = self.0.handle.enter();
        let io_error = |e| RaftError::Io("listen for peers", e);
        listener.set_nonblocking(true).map_err(io_error)?;
        let listener = TcpListener::from_std(listener).map_err(io_error)?;
        let connections = accept(
            &self.0.stage,
            "peers",
            listener,
            tls.server.clone(),
            PEER_LIMITS,
        );
        let connections = tls.trust_watch().enforce(connections);
        let service = service::server(self.clone(), PEER_KEEPALIVE);
        let stopping = self.0.stage.stopping();
        let serving = async move {
            // No graceful shutdown: the leader's replication stream never finishes.
            tokio::select! {
                () = stopping.cancelled() => {}
                result = service.serve_with_incoming(connections) => {
                    if let Err(error) = result {
                        tracing::error!(%error, "the peer server failed");
                    }
                }
            }
        };
        self.spawn("peer server", serving);
        Ok(())
    }

    /// Subscribes to the state that this controller has applied.
    pub fn state(&self) -> watch::Receiver<Arc<State>> {
        self.0.state.subscribe()
    }

    /// Subscribes to leadership changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    /// Sets the handler for lease renewals received as leader. Later calls are ignored.
    pub fn set_lease_sink(&self, sink: Arc<dyn LeaseSink>) {
        if self.0.leases.set(sink).is_err() {
            tracing::warn!("a lease handler is already registered");
        }
    }

    /// Sets the handler for peers' queries that do not concern Raft. Later calls are ignored.
    pub fn set_query_handler(&self, handler: Arc<dyn PeerQueryHandler>) {
        if self.0.queries.set(handler).is_err() {
            tracing::warn!("a peer query handler is already registered");
        }
    }

    /// Subscribes to the phase of the local node.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.0.phase.subscribe()
    }

    /// Subscribes to whether this controller is a learner whose log lags too far for promotion.
    pub fn catching_up(&self) -> watch::Receiver<bool> {
        self.0.is_catching_up.subscribe()
    }

    fn core(&self) -> Option<Arc<RaftNode>> {
        self.0.core.borrow().clone()
    }

    fn require_core(&self) -> Result<Arc<RaftNode>, ConsensusError> {
        self.core()
            .ok_or_else(|| ConsensusError::Unavailable(self.describe_phase()))
    }

    fn describe_phase(&self) -> String {
        format!("this controller is {}", *self.0.phase.borrow())
    }

    /// Fails if the local node is not running, and so knows no members. The error says why.
    pub fn ensure_joined(&self) -> Result<(), ConsensusError> {
        self.require_core().map(drop)
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Result<NodeId, ConsensusError> {
        let until = deadline.min(Instant::now() + self.0.settings.timing.scale(LEADER_TIMEOUT));
        let mut leadership = self.leadership();
        let elected = leadership.wait_for(|current| current.leader.is_some());
        let leader = match tokio::time::timeout_at(until, elected).await {
            Ok(Ok(current)) => current.leader,
            Ok(Err(_)) | Err(_) => None,
        };
        leader.ok_or_else(|| {
            let text =
                "there is no leader: too few controllers can reach each other; check `maille \
                 members`. If a majority have lost their disks, see \
                 docs/guides/disaster-recovery.md";
            ConsensusError::Unavailable(text.into())
        })
    }

    /// Stops the node and closes the store. A leader should transfer leadership first.
    pub async fn stop(&self) {
        self.0.phase.send_replace(Phase::Stopping);
        let core = self.0.core.send_replace(None);
        // Stop both concurrently: peer streams close with the engine, and its exit must not be
        // reported as a failure.
        let engine = async {
            let Some(core) = &core else { return };
            // On a full disk the engine may be waiting for the log, which responds only once
            // closed.
            match tokio::time::timeout(STOP_TIMEOUT, core.engine.shutdown()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "Raft did not stop cleanly"),
                Err(_) => tracing::warn!("Raft did not stop in time"),
            }
        };
        tokio::join!(self.0.stage.stop(), engine);
        drop(take(&self.0.queue));
        let runtime = take(&self.0.runtime);
        let directory = self.0.directory.clone();
        let task = tokio::task::spawn_blocking(move || {
            if let Some(runtime) = runtime {
                runtime.shutdown_timeout(STOP_TIMEOUT);
            }
            // Dropping the core waits for the writers. Only then may the directory be released.
            drop(core);
            directory.release();
        });
        if let Err(error) = task.await {
            tracing::warn!(%error, "the store did not close cleanly");
        }
    }

    /// Spawns a critical task on the Raft runtime.
    fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.0.stage.spawn_critical_on(&self.0.handle, name, task);
    }

    /// Reports that this controller cannot continue as a member, which ends the process.
    fn fail(&self, reason: String) {
        (self.0.settings.on_failure.0)(&StoreError::Rejected(reason));
    }

    fn disk_monitor(&self) -> DiskMonitor {
        DiskMonitor::new(self.0.directory.path(), self.0.settings.reserve)
    }

    fn network(&self, node: NodeId) -> Network {
        Network {
            connections: self.0.connections.clone(),
            local: LocalIdentity {
                cluster: self.0.settings.cluster.clone(),
                node,
                directory: self.0.directory.id().to_string(),
            },
        }
    }
}

fn take<T>(slot: &Mutex<Option<T>>) -> Option<T> {
    slot.lock().take()
}

impl Drop for Inner {
    /// Shuts down in the background if `stop` was not called: a runtime must not be dropped in an
    /// async context.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
