//! The registry of connected xDS streams, with each client's identity and ACK/NACK state.

mod handle;
mod subscribers;

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use xds_api::maille::v1::{HostReport, Proxy};
use xds_api::redirection::RedirectionFault;

use super::cache::MeshSnapshot;
use super::interest::{ChangeReach, Interest, InterestIndex, SnapshotPosition, StreamId};
use controller_capabilities::LimitedClient;
use controller_core::security::pki;
use controller_core::security::tls::DrainHandle;
use subscribers::ClosedStreams;

pub(crate) use handle::StreamHandle;

/// A client that has not applied a change after this long is stuck, not just slow.
const LAG_THRESHOLD: Duration = Duration::from_secs(30);

/// Counts of streams that need an operator's attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnhealthyStreams {
    /// The client is taking too long to apply a change.
    pub lagging: u64,
    /// The client has rejected (NACKed) an update.
    pub rejecting: u64,
    /// The client supports only a lower feature level than the mesh's.
    pub outdated: u64,
}

/// The fixed properties of a stream's client.
#[derive(Debug, Clone)]
pub(crate) struct ClientInfo {
    /// `<namespace>/<workload>`.
    pub(crate) node: String,
    pub(crate) agent: String,
    pub(crate) version: String,
    /// The highest feature level of a native client, and otherwise 0.
    pub(crate) max_level: u32,
    pub(crate) spiffe_id: String,
    /// Unix seconds.
    pub(crate) certificate_not_after: i64,
    /// A client opens a new stream when this changes.
    pub(crate) redirection_fault: Option<RedirectionFault>,
    /// Likewise.
    pub(crate) host: Option<HostReport>,
    /// Whether an agent has opened the stream in its client's name.
    pub(crate) is_stand_in: bool,
}

/// The mutable state of a stream.
#[derive(Debug)]
struct StreamProgress {
    /// The last snapshot that the indexes below take into account.
    position: SnapshotPosition,
    clean_through: u64,
    answered_through: u64,
    refused_through: u64,
    /// Since when the stream has had an unacknowledged or rejected update without making progress.
    lagging_since: Option<Instant>,
    nack: String,
    resources: u64,
    resource_bytes: u64,
    older_level: Option<u32>,
    /// The resources that the client has. Everything while it has not ACKed a change of that set.
    acked_interest: Arc<Interest>,
    /// When the connection was handed data, if it has not polled for more since.
    sending_since: Option<Instant>,
    /// When the stream must next be woken, at the latest.
    wake_at: Instant,
}

impl StreamProgress {
    /// Counts the changes up to `position` as acknowledged, if all earlier ones are. None of them
    /// may affect the client.
    fn skip_to(&mut self, position: SnapshotPosition) {
        if position.sequence <= self.position.sequence {
            return;
        }
        for through in [&mut self.clean_through, &mut self.answered_through] {
            if *through == self.position.mesh_index {
                *through = position.mesh_index;
            }
        }
        self.position = position;
    }
}

#[derive(Debug)]
struct StreamRecord {
    id: StreamId,
    client: ClientInfo,
    drain: DrainHandle,
    connected_at: i64,
    progress: Mutex<StreamProgress>,
    /// Whether the stream has a pending notification.
    notified: AtomicBool,
    waker: AtomicWaker,
}

/// Records by their [`StreamRecord::key`].
type RecordsByNode = BTreeMap<(String, StreamId), Arc<StreamRecord>>;

impl StreamRecord {
    fn key(&self) -> (String, StreamId) {
        (self.client.node.clone(), self.id)
    }

    /// Wakes the stream to check shared state and its timers.
    fn notify(&self) {
        self.notified.store(true, Ordering::Release);
        self.waker.wake();
    }

    fn progress(&self) -> MutexGuard<'_, StreamProgress> {
        self.progress.lock()
    }
}

/// The streams that have ACKed a mesh index. They are nearly all, so none is copied.
#[derive(Debug, Default)]
pub struct ConvergedStreams(Vec<Arc<StreamRecord>>);

impl ConvergedStreams {
    /// Returns the node and the user agent of each stream.
    pub fn clients(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        let clients = self.0.iter().map(|record| &record.client);
        clients.map(|client| (client.node.as_str(), client.agent.as_str()))
    }
}

/// All xDS streams of this controller.
#[derive(Debug)]
pub(crate) struct ClientRegistry {
    controller: String,
    next_id: AtomicU64,
    records: Mutex<BTreeMap<StreamId, Arc<StreamRecord>>>,
    by_node: Mutex<RecordsByNode>,
    /// The streams of [`Self::limited_proxies`], which most reads and writes of objects need.
    limited: Mutex<RecordsByNode>,
    /// No other lock may be taken while this one is held.
    interests: Mutex<InterestIndex>,
    closed: Mutex<ClosedStreams>,
    started_at: Instant,
}

impl ClientRegistry {
    pub(crate) fn new(controller: &str) -> Self {
        Self {
            controller: controller.to_owned(),
            next_id: AtomicU64::new(0),
            records: Mutex::default(),
            by_node: Mutex::default(),
            limited: Mutex::default(),
            interests: Mutex::default(),
            closed: Mutex::default(),
            started_at: Instant::now(),
        }
    }

    /// Registers a stream until the returned handle is dropped.
    pub(crate) fn register(
        self: &Arc<Self>,
        client: ClientInfo,
        drain: DrainHandle,
    ) -> StreamHandle {
        let now = Instant::now();
        let progress = StreamProgress {
            position: SnapshotPosition::default(),
            clean_through: 0,
            answered_through: 0,
            refused_through: 0,
            lagging_since: Some(now),
            nack: String::new(),
            resources: 0,
            resource_bytes: 0,
            older_level: None,
            acked_interest: Arc::new(Interest::Everything),
            sending_since: None,
            wake_at: now,
        };
        let record = Arc::new(StreamRecord {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            client,
            drain,
            connected_at: pki::now(),
            progress: Mutex::new(progress),
            // A new stream must check the shared state once.
            notified: AtomicBool::new(true),
            waker: AtomicWaker::new(),
        });
        self.records().insert(record.id, record.clone());
        self.by_node.lock().insert(record.key(), record.clone());
        let client = &record.client;
        let limits = LimitedClient::classify(&client.agent, &client.version, client.max_level);
        if limits.is_some() || client.host.is_some() {
            self.limited.lock().insert(record.key(), record.clone());
        }
        self.closed.lock().remove(&record);
        StreamHandle::new(self.clone(), record)
    }

    /// Returns the number of streams.
    pub(crate) fn len(&self) -> usize {
        self.records().len()
    }

    /// Counts the streams that need attention.
    pub(crate) fn unhealthy(&self) -> UnhealthyStreams {
        let mut unhealthy = UnhealthyStreams::default();
        for record in self.records().values() {
            let progress = record.progress();
            let is_rejecting = !progress.nack.is_empty();
            let is_slow = progress
                .lagging_since
                .is_some_and(|since| since.elapsed() > LAG_THRESHOLD);
            unhealthy.lagging += u64::from(is_slow && !is_rejecting);
            unhealthy.rejecting += u64::from(is_rejecting);
            unhealthy.outdated += u64::from(progress.older_level.is_some());
        }
        unhealthy
    }

    /// Drains up to `count` streams, oldest first, so that a client that just moved here is not
    /// moved again. Returns how many were drained.
    pub(crate) fn shed(&self, count: usize) -> usize {
        let shed_streams: Vec<Arc<StreamRecord>> =
            self.records().values().take(count).cloned().collect();
        for record in &shed_streams {
            record.drain.start_drain();
            record.notify();
        }
        shed_streams.len()
    }

    /// Wakes the streams that a snapshot may affect. Call it for each snapshot, after publishing.
    pub(crate) fn notify_affected(&self, published: &MeshSnapshot) {
        let (position, change) = (published.position(), published.last_change());
        let affected = self.interests.lock().publish(position, change);
        let records = self.records();
        let affected = Vec::from_iter(affected.iter().filter_map(|id| records.get(id).cloned()));
        drop(records);
        affected.iter().for_each(|record| record.notify());
        self.closed.lock().prune(&published.mesh);
    }

    pub(crate) fn notify_all(&self) {
        self.notify(|_, _| true);
    }

    /// Returns the streams that a dry run's snapshot may affect.
    pub(crate) fn reach_of(&self, next: &MeshSnapshot) -> ChangeReach {
        let previous = next.position().sequence - 1;
        self.interests.lock().reach(previous, next.last_change())
    }

    /// Wakes the streams that are selected by their ID and node.
    pub(crate) fn notify(&self, selects: impl Fn(StreamId, &str) -> bool) {
        for record in self.snapshot() {
            if selects(record.id, &record.client.node) {
                record.notify();
            }
        }
    }

    /// Counts the streams that are selected by their ID and node.
    pub(crate) fn count(&self, selects: impl Fn(StreamId, &str) -> bool) -> usize {
        let records = self.snapshot().into_iter();
        records.filter(|it| selects(it.id, &it.client.node)).count()
    }

    /// Wakes the streams whose timers are due. Drains connections that have not read for
    /// `send_timeout`, and returns their nodes.
    pub(crate) fn tick(&self, now: Instant, send_timeout: Duration) -> Vec<String> {
        let mut stuck = Vec::new();
        for record in self.snapshot() {
            let mut progress = record.progress();
            if let Some(since) = progress.sending_since
                && now > since + send_timeout
            {
                progress.sending_since = None;
                record.drain.start_drain();
                stuck.push(record.client.node.clone());
            }
            // The connection may be draining because of another stream on it.
            if now >= progress.wake_at || record.drain.is_draining() {
                record.notify();
            }
        }
        stuck
    }

    /// Returns the clients of all streams, sorted by node.
    pub(crate) fn proxies(&self) -> Vec<Proxy> {
        let records = Vec::from_iter(self.by_node.lock().values().cloned());
        self.describe(&records)
    }

    /// Returns at least the clients that have not ACKed a mesh index, and the other streams.
    pub(crate) fn lagging_proxies(&self, index: u64) -> (Vec<Proxy>, ConvergedStreams) {
        let mut records = Vec::from_iter(self.by_node.lock().values().cloned());
        // A stream that has NACKed an earlier change is listed too, and the caller decides.
        let lags = |record: &mut Arc<StreamRecord>| self.progress_of(record).clean_through < index;
        let lagging = Vec::from_iter(records.extract_if(.., lags));
        (self.describe(&lagging), ConvergedStreams(records))
    }

    /// Returns the clients of some nodes, sorted by node.
    pub(crate) fn proxies_of(&self, nodes: &BTreeSet<String>) -> Vec<Proxy> {
        self.describe(&self.records_of(nodes))
    }

    fn records_of(&self, nodes: &BTreeSet<String>) -> Vec<Arc<StreamRecord>> {
        let by_node = self.by_node.lock();
        let mut records = Vec::new();
        for node in nodes {
            let streams = by_node.range((node.clone(), 0)..=(node.clone(), StreamId::MAX));
            records.extend(streams.map(|(_, record)| Arc::clone(record)));
        }
        records
    }

    /// Returns the clients that cannot enforce every policy or have a report, sorted by node.
    pub(crate) fn limited_proxies(&self) -> Vec<Proxy> {
        let records = Vec::from_iter(self.limited.lock().values().cloned());
        self.describe(&records)
    }

    fn describe(&self, records: &[Arc<StreamRecord>]) -> Vec<Proxy> {
        records.iter().map(|record| self.proxy(record)).collect()
    }

    /// Returns a stream's progress, including the changes that it has slept through.
    fn progress_of<'a>(&self, record: &'a StreamRecord) -> MutexGuard<'a, StreamProgress> {
        let mut progress = record.progress();
        if let Some(position) = self.interests.lock().unaffected_through(record.id) {
            progress.skip_to(position);
        }
        progress
    }

    fn proxy(&self, record: &StreamRecord) -> Proxy {
        let progress = self.progress_of(record);
        let client = &record.client;
        Proxy {
            node: client.node.clone(),
            kind: client.agent.clone(),
            version: client.version.clone(),
            spiffe_id: client.spiffe_id.clone(),
            controller: self.controller.clone(),
            clean_through: progress.clean_through,
            behind_seconds: progress
                .lagging_since
                .map_or(0, |since| since.elapsed().as_secs()),
            last_nack: progress.nack.clone(),
            certificate_not_after: client.certificate_not_after,
            resources: progress.resources,
            resource_bytes: progress.resource_bytes,
            connected_at: record.connected_at,
            answered_through: progress.answered_through,
            refused_through: progress.refused_through,
            older_level: progress.older_level.unwrap_or(0),
            max_level: client.max_level,
            // The admin API sets it from the mesh.
            is_node_proxy: false,
            is_silent: false,
            is_stand_in: client.is_stand_in,
            host: client.host.clone(),
            redirection_fault: (client.redirection_fault)
                .map_or("", RedirectionFault::name)
                .to_owned(),
        }
    }

    /// Copies the records, so that iterating does not block streams from opening or closing.
    fn snapshot(&self) -> Vec<Arc<StreamRecord>> {
        self.records().values().cloned().collect()
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<StreamId, Arc<StreamRecord>>> {
        self.records.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::task::noop_waker_ref;
    use tokio_util::sync::CancellationToken;

    use super::*;

    const SEND_TIMEOUT: Duration = Duration::from_secs(60);

    fn register(registry: &Arc<ClientRegistry>) -> (StreamHandle, DrainHandle) {
        let drain = DrainHandle::new(&CancellationToken::new());
        let client = ClientInfo {
            node: "shop/web-1".to_owned(),
            agent: String::new(),
            version: String::new(),
            max_level: 0,
            spiffe_id: String::new(),
            certificate_not_after: 0,
            redirection_fault: None,
            is_stand_in: false,
            host: None,
        };
        (registry.register(client, drain.clone()), drain)
    }

    #[test]
    fn stream_is_notified_initially_and_notifications_coalesce() {
        let registry = Arc::new(ClientRegistry::new("c1"));
        let (handle, drain) = register(&registry);
        let take_notified = || handle.take_notified(noop_waker_ref());
        assert!(take_notified());
        assert!(!take_notified());
        registry.notify_all();
        registry.notify_all();
        assert!(take_notified());
        assert!(!take_notified());
        registry.tick(Instant::now(), SEND_TIMEOUT);
        assert!(take_notified(), "its timer is due");
        assert_eq!(registry.shed(1), 1);
        assert!(take_notified() && drain.is_draining());
    }

    #[test]
    fn connection_that_stops_reading_is_drained_once() {
        let registry = Arc::new(ClientRegistry::new("c1"));
        let (handle, drain) = register(&registry);
        let now = Instant::now();
        let tick = |after: Duration| registry.tick(now + after, SEND_TIMEOUT);
        assert!(
            tick(SEND_TIMEOUT * 2).is_empty(),
            "nothing has been sent yet"
        );
        handle.mark_sending(now);
        assert!(tick(SEND_TIMEOUT).is_empty());
        assert!(!drain.is_draining());
        assert_eq!(tick(SEND_TIMEOUT * 2), ["shop/web-1"]);
        assert!(drain.is_draining());
        assert!(tick(SEND_TIMEOUT * 3).is_empty());
    }
}
