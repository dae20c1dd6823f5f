//! The xDS gRPC server: delta and state-of-the-world, aggregated (ADS) or per type. `open` admits a
//! stream and `stream` serves it. Shared state is written once, and streams are then notified
//! through the client registry.
//!
//! Responses are hand-written HTTP bodies of shared bytes. A resource sent to a thousand streams is
//! encoded once, and a large one is never copied.

pub(super) mod auth;
mod memory_quota;
mod frames;
pub(super) mod message_reader;
pub(super) mod reports;
mod read_barrier;
mod partition;
mod metrics;
pub(super) mod open;
mod preview;
mod query;
mod request;
mod service;
pub(super) mod stream;
mod csds;

#[cfg(test)]
mod tests;

use parking_lot::{Mutex, MutexGuard};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;
use tracing::info;
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{Preview, Proxy, Subscribers};
use xds_api::mesh_version::MeshVersion;

pub use self::csds::NodeFilter;
use self::metrics::XdsMetrics;
use self::partition::PartitionState;
use self::query::QueryBroadcaster;
use self::read_barrier::ReadBarrier;
pub use self::reports::ReportServer;
pub use self::service::DiscoveryService;
use self::stream::{STUCK_TIMEOUT, stuck_status};
use super::cache::{MeshSnapshot, ResourceCache};
use super::clients::{ClientRegistry, ConvergedStreams, UnhealthyStreams};
use super::hashes;
use controller_core::consensus::Consensus;
use controller_core::util::quota::Quota;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use controller_model::{Command, State};

/// The minimum interval between published snapshots. The first change goes out at once, and a burst
/// is batched.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
/// The timer resolution for all streams. Heartbeats and closing on certificate expiry may be this
/// late.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The controller's xDS server. Cheap to clone.
#[derive(Debug, Clone)]
pub struct XdsServer {
    shared: Arc<XdsShared>,
}

/// The hashes of all resources at a mesh index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResourceHashes {
    /// The hashes, by dialect and type.
    Ready(BTreeMap<String, String>),
    /// The server has not reached the index yet.
    Behind,
    /// The server is already past the index.
    Ahead,
}

/// State shared by all streams.
#[derive(Debug)]
struct XdsShared {
    /// Cancelled on shutdown, which also drains all connections.
    stopping: CancellationToken,
    cache: ResourceCache,
    published: watch::Sender<Arc<MeshSnapshot>>,
    states: watch::Receiver<Arc<State>>,
    broadcaster: QueryBroadcaster,
    controller: String,
    clients: Arc<ClientRegistry>,
    read_barrier: ReadBarrier,
    /// The per-workload memory quota for streams.
    memory: Arc<Quota>,
    /// The most streams, while this controller is near its memory limit.
    stream_limit: Mutex<Option<usize>>,
    /// The version of each certificate holder that was refused for being ahead.
    lost_versions: Mutex<BTreeMap<String, MeshVersion>>,
    metrics: XdsMetrics,
    /// Set while this controller is partitioned from the others.
    partition: Mutex<Option<PartitionState>>,
    /// The most recently computed hashes, and their mesh version.
    hashes: Mutex<Option<(MeshVersion, BTreeMap<String, String>)>>,
}

impl XdsServer {
    /// Starts following the committed state. `controller` is this controller's name.
    pub fn start(
        stage: &Stage,
        consensus: Arc<dyn Consensus>,
        controller: &str,
        metrics: &Metrics,
    ) -> Self {
        let mut states = consensus.state();
        let cache = ResourceCache::new(&states.borrow_and_update());
        let (read_barrier, barrier_task) = ReadBarrier::new(consensus, stage.stopping());
        let clients = Arc::new(ClientRegistry::new(controller));
        let memory = Quota::new("bytes of xDS streams", memory_quota::MAX_WORKLOAD_BYTES);
        memory.register_metrics(metrics, "xds_streams_over_limit");
        let shared = Arc::new(XdsShared {
            stopping: stage.stopping(),
            published: watch::Sender::new(cache.published()),
            cache,
            states: states.clone(),
            broadcaster: QueryBroadcaster::new(clients.clone()),
            controller: controller.to_owned(),
            clients,
            read_barrier,
            memory,
            metrics: XdsMetrics::new(metrics),
            stream_limit: Mutex::default(),
            lost_versions: Mutex::default(),
            partition: Mutex::default(),
            hashes: Mutex::default(),
        });
        stage.spawn_critical("xds read index", barrier_task);
        let publish_task = publish(shared.clone(), states, stage.stopping());
        stage.spawn_critical("xds publish", publish_task);
        stage.spawn_critical("xds clock", tick_loop(shared.clone(), stage.stopping()));
        Self { shared }
    }

    /// Returns a port's service, which passes non-xDS requests to `fallback`. Each request needs
    /// `tls::Caller` and `tls::DrainHandle` extensions.
    pub fn service(&self, fallback: Routes) -> DiscoveryService {
        DiscoveryService {
            shared: self.shared.clone(),
            fallback: fallback.prepare(),
        }
    }

    /// Returns the clients connected to this controller.
    pub fn proxies(&self) -> Vec<Proxy> {
        self.shared.clients.proxies()
    }

    /// Returns at least the clients that have not ACKed a mesh index, and the other streams.
    pub fn lagging_proxies(&self, index: u64) -> (Vec<Proxy>, ConvergedStreams) {
        self.shared.clients.lagging_proxies(index)
    }

    /// Returns this controller's clients of some nodes.
    pub fn proxies_of(&self, nodes: &BTreeSet<String>) -> Vec<Proxy> {
        self.shared.clients.proxies_of(nodes)
    }

    /// Returns which of some nodes may have the endpoints of some Services.
    pub fn subscribers(&self, nodes: &BTreeSet<String>, services: &[String]) -> Subscribers {
        let published = self.shared.cache.published();
        self.shared
            .clients
            .subscribers(&published.mesh, nodes, services)
    }

    /// Returns the clients of this controller that cannot enforce every policy.
    pub fn limited_proxies(&self) -> Vec<Proxy> {
        self.shared.clients.limited_proxies()
    }

    /// Dry-runs `command` on the served state, once that has reached `index`, and returns the
    /// updates that this controller's clients would receive.
    pub async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status> {
        preview::preview(&self.shared, command, index).await
    }

    /// Returns the CSDS status of the clients whose node (`<namespace>/<workload>`) matches
    /// `filter`, and the number of streams that did not respond. `contents` includes the resources.
    pub async fn client_status(
        &self,
        filter: NodeFilter,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status> {
        csds::client_status(&self.shared, filter, contents).await
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> usize {
        self.shared.clients.len()
    }

    /// Rejects new streams while `limit` are open.
    pub fn set_stream_limit(&self, limit: Option<usize>) {
        *self.shared.stream_limit.lock() = limit;
    }

    /// Returns whether the number of streams is limited.
    pub fn limits_streams(&self) -> bool {
        self.shared.stream_limit.lock().is_some()
    }

    /// Counts the streams that need attention, by reason.
    pub fn unhealthy(&self) -> UnhealthyStreams {
        self.shared.clients.unhealthy()
    }

    /// Moves `count` streams to other controllers, oldest first.
    pub fn shed(&self, count: usize) {
        let count_shed = self.shared.clients.shed(count);
        self.shared.metrics.moved.inc_by(count_shed as u64);
    }

    /// Sheds up to `max_count` streams during a partition, for as long as clients seem to find a
    /// better controller. Call it once a second. Returns the number shed.
    pub fn shed_partitioned(&self, max_count: usize) -> usize {
        let mut partition = self.shared.partition();
        let count = partition
            .get_or_insert_default()
            .tick(max_count, Instant::now());
        drop(partition);
        self.shed(count);
        count
    }

    /// Records that this controller is not partitioned.
    pub fn end_partition(&self) {
        *self.shared.partition() = None;
    }

    /// Returns hex SHA-256 hashes of all resource names and versions at a mesh index, by dialect
    /// and type (`CDS`, `envoy CDS`, …). This translates all uncached resources, once per index and
    /// under a lock, so call it on a blocking thread.
    pub fn resource_hashes(&self, index: u64) -> ResourceHashes {
        let mut cached = self.shared.hashes.lock();
        let published = self.shared.cache.published();
        match published.version.index.cmp(&index) {
            Ordering::Less => return ResourceHashes::Behind,
            Ordering::Greater => return ResourceHashes::Ahead,
            Ordering::Equal => {}
        }
        match &*cached {
            Some((version, hashes)) if *version == published.version => {
                ResourceHashes::Ready(hashes.clone())
            }
            _ => {
                let hashes = hashes::resource_hashes(&self.shared.cache, &published);
                *cached = Some((published.version, hashes.clone()));
                ResourceHashes::Ready(hashes)
            }
        }
    }
}

impl XdsShared {
    fn partition(&self) -> MutexGuard<'_, Option<PartitionState>> {
        self.partition.lock()
    }
}

/// Publishes new states to the streams.
async fn publish(
    shared: Arc<XdsShared>,
    mut states: watch::Receiver<Arc<State>>,
    stopping: CancellationToken,
) {
    loop {
        let state = states.borrow_and_update().clone();
        if let Some(published) = shared.cache.publish(&state) {
            shared.published.send_replace(published.clone());
            shared.clients.notify_affected(&published);
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
        tokio::select! {
            () = stopping.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Wakes streams when their timers are due. On shutdown it wakes all, so that each notifies its
/// client.
async fn tick_loop(shared: Arc<XdsShared>, stopping: CancellationToken) {
    let mut ticker = interval(TICK_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stopping.cancelled() => return shared.clients.notify_all(),
            _ = ticker.tick() => {}
        }
        for node in shared.clients.tick(Instant::now(), STUCK_TIMEOUT) {
            shared.metrics.stuck.inc();
            let status = stuck_status("read");
            info!(node, reason = status.message(), "closing xDS stream");
        }
    }
}
