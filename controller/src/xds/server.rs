//! xDS over gRPC, in deltas and by the state of the world, all types on one stream or each on its own: `open` admits a
//! stream, `stream` serves it. What concerns all of them is written once, and then they are called through the roster.
//!
//! The response side is written by hand, as an HTTP body of shared bytes: a resource that goes to a thousand streams is
//! encoded once, and a large one is not even copied.

pub(super) mod auth;
mod memory_quota;
mod frames;
mod read_barrier;
mod partition;
mod metrics;
pub(super) mod open;
mod preview;
mod query;
mod request;
mod service;
mod stream;
mod csds;

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::service::Routes;
use tracing::info;
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{Preview, Proxy};
use xds_api::mesh_version::MeshVersion;

use self::metrics::XdsMetrics;
use self::partition::PartitionState;
use self::query::QueryBroadcaster;
use self::read_barrier::ReadBarrier;
pub use self::service::DiscoveryService;
use self::stream::{STUCK_TIMEOUT, stuck_status};
use super::cache::{MeshSnapshot, ResourceCache};
use super::clients::{ClientRegistry, UnhealthyStreams};
use super::hashes;
use crate::consensus::Consensus;
use crate::model::{Command, State};
use crate::quota::Quota;
use crate::supervise::Stage;
use crate::telemetry::Metrics;

/// The pause between two published states: a first change goes out at once, a storm of them is taken together.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
/// Between two looks at the clock for all streams: a sign of life, and the end with a certificate, may be so much late.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The xDS side of a controller. Cheap to clone.
#[derive(Debug, Clone)]
pub struct XdsServer {
    shared: Arc<XdsShared>,
}

/// What is known of all resources at a mesh index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResourceHashes {
    /// The hashes.
    Ready(BTreeMap<String, String>),
    /// The xDS side has not come so far.
    Behind,
    /// It has moved on.
    Ahead,
}

/// What every stream shares.
#[derive(Debug)]
struct XdsShared {
    /// Cancelled once this controller stops; every link is told to leave then, too.
    stopping: CancellationToken,
    cache: ResourceCache,
    published: watch::Sender<Arc<MeshSnapshot>>,
    states: watch::Receiver<Arc<State>>,
    broadcaster: QueryBroadcaster,
    controller: String,
    clients: Arc<ClientRegistry>,
    read_barrier: ReadBarrier,
    /// Of what all streams of one workload take.
    memory: Arc<Quota>,
    metrics: XdsMetrics,
    /// There while this controller is cut off from the others.
    partition: Mutex<Option<PartitionState>>,
    /// The hashes that were made last, and of what.
    hashes: Mutex<Option<(MeshVersion, BTreeMap<String, String>)>>,
}

impl XdsServer {
    /// Begins to follow the agreed state. `controller` is this controller's name.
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
            partition: Mutex::default(),
            hashes: Mutex::default(),
        });
        stage.spawn_critical("xds read index", barrier_task);
        stage.spawn_critical(
            "xds publish",
            publish(shared.clone(), states, stage.stopping()),
        );
        stage.spawn_critical("xds clock", tick_loop(shared.clone(), stage.stopping()));
        Self { shared }
    }

    /// A port's service: what is not xDS goes on to `others`. Requests must carry a [`crate::tls::Caller`] and a [`crate::tls::Link`] in their extensions.
    pub fn service(&self, fallback: Routes) -> DiscoveryService {
        DiscoveryService {
            shared: self.shared.clone(),
            fallback: fallback.prepare(),
        }
    }

    /// Every client that has a stream at this controller.
    pub fn proxies(&self) -> Vec<Proxy> {
        self.shared.clients.proxies()
    }

    /// What a command would send to the clients of this controller, tried on the state that is served, once that is of this mesh index or later.
    pub async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status> {
        preview::preview(&self.shared, command, index).await
    }

    /// What the clients of this controller were sent and said to it, for those whose node (`<namespace>/<workload>`) is chosen, with the resources themselves
    /// if `contents`; and how many streams did not answer.
    pub async fn client_status(
        &self,
        filter: impl Fn(&str) -> bool + Send + Sync + 'static,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status> {
        csds::client_status(&self.shared, Box::new(filter), contents).await
    }

    /// How many streams are open.
    pub fn streams(&self) -> usize {
        self.shared.clients.len()
    }

    /// How many of them somebody should look at, and why.
    pub fn unhealthy(&self) -> UnhealthyStreams {
        self.shared.clients.unhealthy()
    }

    /// Sends the clients of so many streams to other controllers, those first that have been here longest.
    pub fn shed(&self, count: usize) {
        let count_shed = self.shared.clients.shed(count);
        self.shared.metrics.moved.inc_by(count_shed as u64);
    }

    /// Sends clients to the others, from which this controller is cut off, as long as they seem to find a better one there: at most `pace` at once. To be called
    /// once a second; answers how many streams went.
    pub fn shed_partitioned(&self, max_count: usize) -> usize {
        let mut partition = self.shared.partition();
        let count = partition
            .get_or_insert_default()
            .tick(max_count, Instant::now());
        drop(partition);
        self.shed(count);
        count
    }

    /// This controller is not cut off, or not any more.
    pub fn end_partition(&self) {
        *self.shared.partition() = None;
    }

    /// SHA-256 over name and version of every resource, by dialect and type (`CDS`, `envoy CDS`, …), hexadecimal, at a mesh index. Translates what nobody
    /// has asked for yet, once an index and one call at a time: call it off the async threads.
    pub fn resource_hashes(&self, index: u64) -> ResourceHashes {
        let mut cached = self
            .shared
            .hashes
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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
        self.partition
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes new states on to the streams.
async fn publish(
    shared: Arc<XdsShared>,
    mut states: watch::Receiver<Arc<State>>,
    stopping: CancellationToken,
) {
    loop {
        let state = states.borrow_and_update().clone();
        if let Some(published) = shared.cache.publish(&state) {
            shared.published.send_replace(published);
            shared.clients.notify_all();
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
        tokio::select! {
            () = stopping.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Calls streams when it is time for something, and at last all, so that each tells its client that this controller stops.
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
            info!(
                node,
                reason = stuck_status("read").message(),
                "closing xDS stream"
            );
        }
    }
}
