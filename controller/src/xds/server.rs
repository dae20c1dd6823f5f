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
use self::partition::Isolation;
use self::query::Asker;
use self::read_barrier::Gate;
pub use self::service::Discovery;
use self::stream::{PATIENCE, stuck};
use super::cache::{Cache, Published};
use super::clients::{Roster, Troubled};
use super::hashes;
use crate::consensus::Agreement;
use crate::model::{Command, State};
use crate::quota::Quota;
use crate::supervise::Stage;
use crate::telemetry::Metrics;

/// The pause between two published states: a first change goes out at once, a storm of them is taken together.
const PUBLISH_PAUSE: Duration = Duration::from_millis(10);
/// Between two looks at the clock for all streams: a sign of life, and the end with a certificate, may be so much late.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// The xDS side of a controller. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Xds {
    shared: Arc<Shared>,
}

/// What is known of all resources at a mesh index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hashes {
    /// The hashes.
    Made(BTreeMap<String, String>),
    /// The xDS side has not come so far.
    NotYet,
    /// It has moved on.
    Past,
}

/// What every stream shares.
#[derive(Debug)]
struct Shared {
    /// Cancelled once this controller stops; every link is told to leave then, too.
    stopping: CancellationToken,
    cache: Cache,
    published: watch::Sender<Arc<Published>>,
    states: watch::Receiver<Arc<State>>,
    asker: Asker,
    controller: String,
    roster: Arc<Roster>,
    gate: Gate,
    /// Of what all streams of one workload take.
    memory: Arc<Quota>,
    metrics: XdsMetrics,
    /// There while this controller is cut off from the others.
    isolation: Mutex<Option<Isolation>>,
    /// The hashes that were made last, and of what.
    hashes: Mutex<Option<(MeshVersion, BTreeMap<String, String>)>>,
}

impl Xds {
    /// Begins to follow the agreed state. `controller` is this controller's name.
    pub fn start(
        stage: &Stage,
        agreement: Arc<dyn Agreement>,
        controller: &str,
        metrics: &Metrics,
    ) -> Self {
        let mut states = agreement.state();
        let cache = Cache::new(&states.borrow_and_update());
        let (gate, gate_task) = Gate::new(agreement, stage.stopping());
        let roster = Arc::new(Roster::new(controller));
        let memory = Quota::new("bytes of xDS streams", memory_quota::MOST);
        memory.count_in(metrics, "xds_streams_over_limit");
        let shared = Arc::new(Shared {
            stopping: stage.stopping(),
            published: watch::Sender::new(cache.published()),
            cache,
            states: states.clone(),
            asker: Asker::new(roster.clone()),
            controller: controller.to_owned(),
            roster,
            gate,
            memory,
            metrics: XdsMetrics::new(metrics),
            isolation: Mutex::default(),
            hashes: Mutex::default(),
        });
        stage.vital("xds read index", gate_task);
        stage.vital(
            "xds publish",
            publish(shared.clone(), states, stage.stopping()),
        );
        stage.vital("xds clock", watch_clock(shared.clone(), stage.stopping()));
        Self { shared }
    }

    /// A port's service: what is not xDS goes on to `others`. Requests must carry a [`crate::tls::Caller`] and a [`crate::tls::Link`] in their extensions.
    pub fn before(&self, others: Routes) -> Discovery {
        Discovery {
            shared: self.shared.clone(),
            others: others.prepare(),
        }
    }

    /// Every client that has a stream at this controller.
    pub fn proxies(&self) -> Vec<Proxy> {
        self.shared.roster.proxies()
    }

    /// What a command would send to the clients of this controller, tried on the state that is served, once that is of this mesh index or later.
    pub async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status> {
        preview::preview(&self.shared, command, index).await
    }

    /// What the clients of this controller were sent and said to it, for those whose node (`<namespace>/<workload>`) is chosen, with the resources themselves
    /// if `contents`; and how many streams did not answer.
    pub async fn client_status(
        &self,
        choice: impl Fn(&str) -> bool + Send + Sync + 'static,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status> {
        csds::client_status(&self.shared, Box::new(choice), contents).await
    }

    /// How many streams are open.
    pub fn streams(&self) -> usize {
        self.shared.roster.len()
    }

    /// How many of them somebody should look at, and why.
    pub fn troubled(&self) -> Troubled {
        self.shared.roster.troubled()
    }

    /// Sends the clients of so many streams to other controllers, those first that have been here longest.
    pub fn send_away(&self, count: usize) {
        let sent = self.shared.roster.send_away(count);
        self.shared.metrics.moved.inc_by(sent as u64);
    }

    /// Sends clients to the others, from which this controller is cut off, as long as they seem to find a better one there: at most `pace` at once. To be called
    /// once a second; answers how many streams went.
    pub fn send_to_others(&self, pace: usize) -> usize {
        let mut isolation = self.shared.isolation();
        let leaving = isolation.get_or_insert_default().look(pace, Instant::now());
        drop(isolation);
        self.send_away(leaving);
        leaving
    }

    /// This controller is not cut off, or not any more.
    pub fn end_isolation(&self) {
        *self.shared.isolation() = None;
    }

    /// SHA-256 over name and version of every resource, by dialect and type (`CDS`, `envoy CDS`, …), hexadecimal, at a mesh index. Translates what nobody
    /// has asked for yet, once an index and one call at a time: call it off the async threads.
    pub fn resource_hashes(&self, wanted: u64) -> Hashes {
        let mut made = self
            .shared
            .hashes
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let published = self.shared.cache.published();
        match published.version.index.cmp(&wanted) {
            Ordering::Less => return Hashes::NotYet,
            Ordering::Greater => return Hashes::Past,
            Ordering::Equal => {}
        }
        match &*made {
            Some((version, hashes)) if *version == published.version => {
                Hashes::Made(hashes.clone())
            }
            _ => {
                let hashes = hashes::resource_hashes(&self.shared.cache, &published);
                *made = Some((published.version, hashes.clone()));
                Hashes::Made(hashes)
            }
        }
    }
}

impl Shared {
    fn isolation(&self) -> MutexGuard<'_, Option<Isolation>> {
        self.isolation
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes new states on to the streams.
async fn publish(
    shared: Arc<Shared>,
    mut states: watch::Receiver<Arc<State>>,
    stopping: CancellationToken,
) {
    loop {
        let state = states.borrow_and_update().clone();
        if let Some(published) = shared.cache.publish(&state) {
            shared.published.send_replace(published);
            shared.roster.call_all();
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
        tokio::select! {
            () = stopping.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Calls streams when it is time for something, and at last all, so that each tells its client that this controller stops.
async fn watch_clock(shared: Arc<Shared>, stopping: CancellationToken) {
    let mut looks = interval(LOOK_PAUSE);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stopping.cancelled() => return shared.roster.call_all(),
            _ = looks.tick() => {}
        }
        for node in shared.roster.look(Instant::now(), PATIENCE) {
            shared.metrics.stuck.inc();
            info!(node, reason = stuck("read").message(), "closing xDS stream");
        }
    }
}
