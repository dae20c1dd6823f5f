//! The Kubernetes-to-Raft sync loop. Runs on the leader only.

mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::stream::BoxStream;
use kube::Client;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::etcd_restore;
use super::pending::{ListOutcome, ObservedItem, PendingChanges, WatchedKind};
use super::reference_grant::ReferenceGrants;
use super::resource_index::{ResourceEntries, ResourceIndex};
use super::versions::ApiVersions;
use super::watch::{
    Localities, WatchEvent, custom_resources, namespaces, nodes, pods, poll_versions, services,
    slices,
};
use super::writer::{AckSource, StatusWriter};
use crate::consensus::LeaderConsensus;
use crate::model::{ApplyResult, Command, Kind, Name, Observe, Proposal, State};
use crate::supervise::Stage;
use crate::telemetry::Metrics;

use watches::WatchSet;

/// Delay after a commit. The first change is proposed at once, and those that follow are batched: a
/// rollout causes dozens within milliseconds.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

/// Metrics of the sync loop.
#[derive(Debug, Clone, Default)]
pub struct K8sSyncMetrics {
    batches: Counter,
    objects: Counter,
    skipped: Counter,
    unaddressed: Gauge,
    unconfirmed: Family<KindLabels, Gauge>,
    observing: Gauge,
}

impl K8sSyncMetrics {
    /// Creates and registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let this = Self::default();
        metrics.register(|registry| {
            let counters = [
                ("kubernetes_observations", "Batches of changes from Kubernetes that were committed to the Raft log", &this.batches),
                ("kubernetes_observed", "Objects in the committed batches of changes from Kubernetes", &this.objects),
                ("kubernetes_skipped", "Objects from Kubernetes that were skipped, because `maille apply` manages them or a newer version is stored", &this.skipped),
            ];
            for (name, help, counter) in counters {
                registry.register(name, help, counter.clone());
            }
            let gauges = [
                ("kubernetes_unaddressed", "Services without a virtual IP, because the vipRange of MeshSettings is exhausted", &this.unaddressed),
                ("kubernetes_observing", "1 if this controller is watching Kubernetes, otherwise 0", &this.observing),
            ];
            for (name, help, gauge) in gauges {
                registry.register(name, help, gauge.clone());
            }
            registry.register(
                "kubernetes_doubted",
                "Objects that were missing from a Kubernetes list and are retained until a second list confirms their deletion, by kind",
                this.unconfirmed.clone(),
            );
        });
        this
    }

    /// Records the number of unconfirmed deletions in a kind's latest list.
    fn set_unconfirmed(&self, kind: WatchedKind, missing: usize) {
        let labels = KindLabels { kind: kind.name() };
        swap_gauge(&self.unconfirmed.get_or_create(&labels), missing);
    }

    /// Records the number of Services without a virtual IP.
    fn set_unaddressed(&self, unaddressed: usize) {
        if swap_gauge(&self.unaddressed, unaddressed) < unaddressed {
            error!(
                services = unaddressed,
                "some services have no virtual IP, because the vipRange of MeshSettings is exhausted; widen the range"
            );
        }
    }
}

/// Sets a gauge and returns its previous value.
fn swap_gauge(gauge: &Gauge, count: usize) -> usize {
    let before = gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    usize::try_from(before).unwrap_or_default()
}

/// Task that syncs Kubernetes objects into the Raft log while this controller is the leader.
pub struct K8sSyncer {
    client: Client,
    log: Arc<dyn LeaderConsensus>,
    acks: Arc<dyn AckSource>,
    author: String,
    metrics: K8sSyncMetrics,
}

impl std::fmt::Debug for K8sSyncer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observer")
            .field("author", &self.author)
            .finish_non_exhaustive()
    }
}

impl K8sSyncer {
    /// Creates the task without starting it.
    pub fn new(
        client: Client,
        log: Arc<dyn LeaderConsensus>,
        acks: Arc<dyn AckSource>,
        controller: &str,
        metrics: K8sSyncMetrics,
    ) -> Self {
        Self {
            client,
            log,
            acks,
            author: format!("controller {controller}"),
            metrics,
        }
    }

    /// Runs until the stage stops.
    pub fn start(self, stage: &Stage) {
        let stopping = stage.stopping();
        stage.spawn_critical("kubernetes", self.run(stopping));
    }

    async fn run(self, stopping: CancellationToken) {
        let mut terms = self.log.term();
        loop {
            self.metrics.observing.set(0);
            self.metrics.unconfirmed.clear();
            self.metrics.set_unaddressed(0);
            let term = tokio::select! {
                () = stopping.cancelled() => return,
                result = terms.wait_for(Option::is_some) => match result {
                    Ok(term) => *term,
                    Err(_) => return,
                },
            };
            let Some(term) = term else { continue };
            self.metrics.observing.set(1);
            info!(term, "watching Kubernetes");
            tokio::select! {
                () = stopping.cancelled() => return,
                lost = terms.wait_for(|now| *now != Some(term)) => if lost.is_err() { return },
                () = self.run_term(term) => {}
            }
        }
    }

    /// Syncs during one Raft term. Starts with a full list, and lists again after an etcd restore.
    async fn run_term(&self, term: u64) {
        let mut states = self.log.state();
        // Read barrier: lists are diffed against the state, which must include all writes of
        // earlier leaders.
        while let Err(error) = self.log.read().await {
            debug!(term, failure = %error, "waiting for the entries of earlier terms to be applied");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        // Service account identities need the trust domain, which the cluster's first entry sets.
        let ready = states.wait_for(|state| !state.mesh().trust_domain().is_empty());
        let Ok(trust_domain) = ready
            .await
            .map(|state| state.mesh().trust_domain().to_owned())
        else {
            return;
        };
        let mut version = etcd_restore::newest_version(&committed_state(&states));
        let mut pending = PendingChanges::default();
        loop {
            let mut session = SyncSession::new(self, term, trust_domain.clone());
            session.pending = pending;
            let status_writer = StatusWriter {
                client: self.client.clone(),
                acks: Arc::clone(&self.acks),
                entries: session.entries.subscribe(),
                states: self.log.state(),
            };
            let restored = etcd_restore::wait_for_restore(&self.client, version);
            let restored = tokio::select! {
                restored = session.run(&mut states, restored) => restored,
                () = status_writer.run() => None,
            };
            let Some(restored) = restored else { return };
            version = restored;
            pending = PendingChanges::after_restore(etcd_restore::newest_version(
                &committed_state(&states),
            ));
        }
    }

    /// Proposes a batch and returns the result of applying it.
    async fn propose(&self, observe: Observe) -> Result<ApplyResult, String> {
        let (count, term) = (observe.len() as u64, observe.term);
        let proposal = Proposal {
            author: self.author.clone(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: Command::Observe(observe),
        };
        let applied = self.log.propose_as_leader(proposal).await;
        let applied = applied.map_err(|error| error.to_string())?;
        let applied = applied
            .into_result()
            .map_err(|rejection| rejection.message)?;
        self.metrics.batches.inc();
        self.metrics.objects.inc_by(count);
        self.metrics.skipped.inc_by(applied.skipped.into());
        debug!(term, count, skipped = applied.skipped, "observed");
        Ok(applied)
    }
}

/// The sync state of one term.
struct SyncSession<'a> {
    syncer: &'a K8sSyncer,
    term: u64,
    trust_domain: String,
    localities: Localities,
    index: ResourceIndex,
    /// Publishes the resources to the status writer.
    entries: watch::Sender<ResourceEntries>,
    pending: PendingChanges,
    /// The node of each pod.
    pod_nodes: BTreeMap<Name, String>,
    versions: ApiVersions,
    /// Kinds whose list and watch must be restarted.
    to_relist: BTreeSet<WatchedKind>,
    /// When to retry after a failed proposal.
    retry_at: Option<Instant>,
}

impl<'a> SyncSession<'a> {
    fn new(syncer: &'a K8sSyncer, term: u64, trust_domain: String) -> Self {
        Self {
            syncer,
            term,
            trust_domain,
            localities: Localities::default(),
            index: ResourceIndex::default(),
            entries: watch::Sender::default(),
            pending: PendingChanges::default(),
            pod_nodes: BTreeMap::new(),
            versions: ApiVersions::default(),
            to_relist: BTreeSet::new(),
            retry_at: None,
        }
    }

    /// Syncs until `restored` completes, and returns its result. Returns only between proposals, so
    /// that none can follow a later observation. Returns `None` if there is nothing left to watch.
    async fn run(
        &mut self,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = u64>,
    ) -> Option<u64> {
        let mut watches = WatchSet::default();
        let kinds = [
            WatchedKind::Nodes,
            WatchedKind::Namespaces,
            WatchedKind::Pods,
            WatchedKind::Slices,
            WatchedKind::Versions,
        ];
        // Gateway API kinds are watched once their versions are known.
        let objects = Kind::ALL.into_iter().filter(|kind| !kind.is_route());
        let objects = objects.map(WatchedKind::Objects);
        for kind in kinds.into_iter().chain(objects) {
            watches.insert(kind, self.watch(kind));
        }
        self.process_events(watches, states, restored).await
    }

    /// Runs that loop on the given watches.
    async fn process_events(
        &mut self,
        mut watches: WatchSet,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = u64>,
    ) -> Option<u64> {
        let mut restored = std::pin::pin!(restored);
        loop {
            let unaddressed = states.borrow().mesh().unaddressed_count();
            self.syncer.metrics.set_unaddressed(unaddressed);
            tokio::select! {
                next = watches.next() => match next {
                    Some(events) => self.handle_events(events, &committed_state(states)),
                    None => return None,
                },
                // An object from `maille apply` that blocked a pending change may be gone.
                changed = states.changed() => match changed {
                    Ok(()) if self.pending.is_empty() => continue,
                    Ok(()) => {}
                    Err(_) => return None,
                },
                version = &mut restored => return Some(version),
                () = sleep_until_some(self.retry_at) => self.retry_at = None,
            }
            // Changed grants may have changed some routes.
            for seen in self.index.reevaluate_routes() {
                self.pending.upsert(seen);
            }
            let entries = self.index.entries();
            self.entries.send_if_modified(|published| {
                let differs = !published.ptr_eq(entries);
                published.clone_from(entries);
                differs
            });
            for kind in std::mem::take(&mut self.to_relist) {
                watches.insert(kind, self.watch(kind));
            }
            if watches.read_during(self.commit_pending(states)).await {
                watches.read_during(tokio::time::sleep(BATCH_DELAY)).await;
            }
        }
    }

    fn watch(&self, kind: WatchedKind) -> BoxStream<'static, Vec<WatchEvent>> {
        let client = self.syncer.client.clone();
        match kind {
            WatchedKind::Namespaces => namespaces(client),
            WatchedKind::Objects(Kind::Service) => services(client),
            WatchedKind::Objects(_) | WatchedKind::Grants => {
                custom_resources(client, kind, &self.versions.api_version(kind))
            }
            WatchedKind::Versions => poll_versions(client),
            WatchedKind::Pods => pods(client, self.trust_domain.clone(), self.localities.clone()),
            WatchedKind::Slices => slices(client),
            WatchedKind::Nodes => nodes(client, self.localities.clone()),
        }
    }

    fn handle_events(&mut self, events: Vec<WatchEvent>, state: &State) {
        for event in events {
            match event {
                WatchEvent::Upserted(seen) => self.pending.upsert(seen),
                WatchEvent::Deleted(key) => self.pending.delete(key),
                WatchEvent::List(kind, mut seen) => {
                    if kind == WatchedKind::Pods {
                        self.assign_localities(&mut seen, state);
                    }
                    self.apply_list(kind, seen, state);
                }
                WatchEvent::PodNode(name, Some(node)) => drop(self.pod_nodes.insert(name, node)),
                WatchEvent::PodNode(name, None) => drop(self.pod_nodes.remove(&name)),
                WatchEvent::NodeLocality(node, locality) => {
                    self.set_node_locality(&node, &locality, state)
                }
                WatchEvent::Zones(zones) => self.pending.set_zones(zones),
                WatchEvent::ResourceList(WatchedKind::Objects(kind), objects) => {
                    let seen = self.index.apply_list(kind, objects);
                    self.apply_list(WatchedKind::Objects(kind), seen, state);
                }
                WatchEvent::ResourceUpserted(WatchedKind::Objects(kind), object) => {
                    match self.index.put(kind, *object) {
                        Ok(seen) => self.pending.upsert(seen),
                        Err(key) => self.pending.delete(key),
                    }
                }
                WatchEvent::ResourceDeleted(WatchedKind::Objects(kind), object) => {
                    self.pending.delete(self.index.remove(kind, &object));
                }
                WatchEvent::ResourceList(_, grants) => {
                    self.index.update_grants(|all| all.apply_list(grants))
                }
                WatchEvent::ResourceUpserted(_, grant) => {
                    self.index.update_grants(|grants| grants.put(*grant))
                }
                WatchEvent::ResourceDeleted(_, grant) => {
                    self.index.update_grants(|grants| grants.remove(&grant))
                }
                WatchEvent::KindNotServed(WatchedKind::Grants) => {
                    self.index.update_grants(ReferenceGrants::mark_unavailable)
                }
                WatchEvent::KindNotServed(_) => {}
                WatchEvent::ServedVersions(served) => {
                    for kind in self.versions.choose(&served) {
                        info!(
                            ?kind,
                            version = self.versions.api_version(kind),
                            "watching this API version"
                        );
                        self.to_relist.insert(kind);
                    }
                    for kind in self.versions.removed_kinds(&served) {
                        self.remove_kind(kind, state);
                    }
                }
            }
        }
    }

    /// Deletes all objects of a kind that the cluster has stopped serving.
    fn remove_kind(&mut self, kind: Kind, state: &State) {
        if state.observed().keys().any(|key| key.kind() == kind) {
            let empty = self.index.apply_list(kind, Vec::new());
            self.apply_list(WatchedKind::Objects(kind), empty, state);
        }
    }

    fn apply_list(&mut self, kind: WatchedKind, seen: Vec<ObservedItem>, state: &State) {
        let count = seen.len();
        match self.pending.apply_list(kind, seen, state) {
            ListOutcome::Accepted => {
                self.syncer.metrics.set_unconfirmed(kind, 0);
                info!(?kind, count, "listed");
            }
            ListOutcome::Unconfirmed { missing, total: of } => {
                self.syncer.metrics.set_unconfirmed(kind, missing);
                self.to_relist.insert(kind);
                error!(
                    ?kind,
                    missing,
                    of,
                    "too many known objects are missing from a Kubernetes list; deleting nothing until a second list confirms it"
                );
            }
        }
    }

    /// Sets the listed pods' localities from the current nodes, which may have changed while the
    /// list was read. Pods on a node that is not known yet keep their locality.
    fn assign_localities(&mut self, seen: &mut [ObservedItem], state: &State) {
        let localities = self.localities.lock();
        let localities = localities.unwrap_or_else(PoisonError::into_inner);
        self.pod_nodes.clear();
        for item in seen {
            let ObservedItem::Pod(pod) = item else {
                continue;
            };
            let committed = state.mesh().instances().get(&pod.name);
            let committed = committed.map(|entry| &entry.instance);
            let committed = committed.filter(|committed| committed.node == pod.node);
            let locality = localities.get(&pod.node);
            let locality = locality.or(committed.map(|committed| &committed.locality));
            pod.locality = locality.cloned().unwrap_or_default();
            self.pod_nodes.insert(pod.name.clone(), pod.node.clone());
        }
    }

    /// Updates the locality of all pods on a node.
    fn set_node_locality(&mut self, node: &str, locality: &str, state: &State) {
        let on_node = self
            .pod_nodes
            .iter()
            .filter(|(_, pod_node)| pod_node.as_str() == node);
        for name in on_node.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            if let Some(mut pod) = self.pending.pod(&name, state)
                && pod.locality != locality
            {
                pod.locality = locality.to_owned();
                self.pending.upsert(ObservedItem::Pod(Box::new(pod)));
            }
        }
    }

    /// Proposes batches until no difference remains, or until one fails, because later events may
    /// fix the failure. Returns whether anything was committed.
    async fn commit_pending(&mut self, states: &mut watch::Receiver<Arc<State>>) -> bool {
        let mut committed_any = false;
        while self.retry_at.is_none() {
            let state = states.borrow().clone();
            let observe = self.pending.next_batch(self.term, &state);
            if observe.is_empty() {
                break;
            }
            match self.syncer.propose(observe.clone()).await {
                Ok(applied) => {
                    committed_any = true;
                    self.pending.mark_committed(&observe);
                    if applied.skipped as usize == observe.len() {
                        self.pending.mark_skipped(&observe);
                    }
                    // The next diff must be against the state that includes this batch.
                    let caught_up = states.wait_for(|state| state.mesh().index() >= applied.index);
                    if caught_up.await.is_err() {
                        break;
                    }
                }
                Err(error) => {
                    warn!(term = self.term, failure = %error, "cannot commit changes from Kubernetes; retrying");
                    self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
                }
            }
        }
        committed_any
    }
}

/// Clones the committed state, to release the borrow. A borrow blocks applying entries, and soon
/// all of Raft. A slow list would then cause an election, and the next leader would start with the
/// same list.
fn committed_state(states: &watch::Receiver<Arc<State>>) -> Arc<State> {
    states.borrow().clone()
}

/// Sleeps until `time`, or forever if it is `None`.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::future::BoxFuture;
    use futures_util::{FutureExt, StreamExt, stream};
    use http::StatusCode;
    use serde_json::json;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;
    use xds_api::maille::v1::Proxy;

    use super::*;
    use crate::consensus::alone::FakeConsensus;
    use crate::consensus::{Consensus, ConsensusError};
    use crate::k8s::stub;
    use crate::model::tests::observe::{k8s_service, pod, source};
    use crate::model::{Instance, ObjectKey, ObservedObject};

    struct NoClients;

    impl AckSource for NoClients {
        fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
            Box::pin(async { Vec::new() })
        }
    }

    /// Creates a sync task whose Kubernetes client panics if used.
    fn new_syncer(log: &Arc<FakeConsensus>) -> K8sSyncer {
        syncer_with(stub::client(|path, _| unreachable!("{path}")), log)
    }

    fn syncer_with(client: Client, log: &Arc<FakeConsensus>) -> K8sSyncer {
        let metrics = K8sSyncMetrics::default();
        K8sSyncer::new(client, log.clone(), Arc::new(NoClients), "c1", metrics)
    }

    /// Runs one commit round. It must return whatever the outcome, because the watches are read
    /// next.
    async fn commit_pending(session: &mut SyncSession<'_>, log: &FakeConsensus) {
        let mut states = log.state();
        let result =
            tokio::time::timeout(Duration::from_secs(10), session.commit_pending(&mut states));
        result.await.unwrap();
    }

    #[tokio::test]
    async fn first_change_is_committed_without_delay() {
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        let seen = vec![WatchEvent::Upserted(ObservedItem::Namespace(
            "shop".to_owned(),
        ))];
        let source = stream::iter([seen]).chain(stream::pending());
        let mut watches = WatchSet::default();
        watches.insert(WatchedKind::Namespaces, source.boxed());
        let mut states = log.state();
        let running = session.process_events(watches, &mut states, std::future::pending());
        let mut running = std::pin::pin!(running);
        // No timer can fire between these polls, because the task never yields to the runtime.
        for _ in 0..5 {
            assert!(futures_util::poll!(&mut running).is_pending());
        }
        assert!(log.current().mesh().is_k8s_namespace("shop"));
    }

    #[tokio::test]
    async fn changes_delivered_one_by_one_are_batched() {
        const CHANGES: usize = 1_000;
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        let (connection, watch) = mpsc::channel(1);
        let mut watches = WatchSet::default();
        watches.insert(WatchedKind::Namespaces, ReceiverStream::new(watch).boxed());
        let (mut states, mut committed) = (log.state(), log.state());
        let changing = async {
            for number in 0..CHANGES {
                let seen = WatchEvent::Upserted(ObservedItem::Namespace(format!("shop-{number}")));
                connection.send(vec![seen]).await.unwrap();
            }
            let all = committed.wait_for(|state| state.mesh().k8s_namespaces().len() == CHANGES);
            all.await.unwrap();
        };
        tokio::select! {
            _ = session.process_events(watches, &mut states, std::future::pending()) => panic!("the sync loop exited"),
            known = tokio::time::timeout(Duration::from_secs(60), changing) => known.unwrap(),
        }
        let entries = usize::try_from(syncer.metrics.batches.get()).unwrap();
        assert!(entries < CHANGES / 4, "{entries} log entries");
    }

    #[tokio::test]
    async fn slow_list_does_not_block_writes() {
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let localities = Localities::default();
        let (written, write_done) = std::sync::mpsc::channel();
        let limit = Duration::from_secs(10);
        std::thread::scope(|scope| {
            // Holding this lock blocks the processing of a pod list.
            let held = localities.lock().unwrap();
            scope.spawn(|| {
                let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
                session.localities = Arc::clone(&localities);
                let kinds = [WatchedKind::Slices, WatchedKind::Pods];
                let lists = kinds.map(|kind| WatchEvent::List(kind, Vec::new()));
                let source = stream::iter([Vec::from(lists)]).chain(stream::pending());
                let mut watches = WatchSet::default();
                watches.insert(WatchedKind::Pods, source.boxed());
                let mut states = log.state();
                let running = session.process_events(watches, &mut states, std::future::pending());
                assert!(running.now_or_never().is_none());
            });
            // The preceding list sets its metric as soon as it is processed.
            let kind = WatchedKind::Slices.name();
            let start = Instant::now();
            while syncer
                .metrics
                .unconfirmed
                .get(&KindLabels { kind })
                .is_none()
            {
                assert!(start.elapsed() < limit, "no list was processed");
                std::thread::yield_now();
            }
            scope.spawn(|| {
                log.write(Command::Tick);
                written.send(()).unwrap();
            });
            let in_time = write_done.recv_timeout(limit);
            drop(held);
            in_time.expect("the list blocked the write");
        });
    }

    #[tokio::test]
    async fn failed_proposal_is_retried_without_blocking_the_watches() {
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        session
            .pending
            .upsert(ObservedItem::Namespace("shop".to_owned()));
        let is_known = || log.current().mesh().is_k8s_namespace("shop");
        log.fail_with(Some(ConsensusError::Unavailable("no majority".to_owned())));
        commit_pending(&mut session, &log).await;
        log.fail_with(None);
        // No retry before the interval has passed.
        commit_pending(&mut session, &log).await;
        assert!(!is_known());
        assert!(session.retry_at.take().is_some());
        commit_pending(&mut session, &log).await;
        assert!(is_known());
    }

    #[tokio::test]
    async fn skipped_auto_service_does_not_block_the_loop() {
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        session
            .pending
            .upsert(ObservedItem::Namespace("shop".to_owned()));
        let newer = k8s_service("web", "10.96.0.1", source("web", 2));
        session.pending.upsert(ObservedItem::Object(newer));
        commit_pending(&mut session, &log).await;
        assert_eq!(log.current().mesh().services().len(), 1);
        let older = k8s_service("web", "10.96.0.2", source("web", 1));
        session
            .pending
            .upsert(ObservedItem::Auto(Box::new([older.clone(), older])));
        commit_pending(&mut session, &log).await;
        assert!(session.pending.is_empty());
    }

    #[tokio::test]
    async fn routes_of_a_removed_kind_are_deleted_after_confirmation() {
        let log = FakeConsensus::new();
        let key = ObjectKey::new(Kind::HttpRoute, Name::new("shop", "web"));
        let json = r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"web","namespace":"shop"},"spec":{"parentRefs":[{"kind":"Service","name":"web"}],"rules":[]}}"#;
        let route = ObservedObject {
            key: key.clone(),
            json: json.to_owned(),
            source: source("r1", 1),
        };
        log.write(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: vec![route],
            ..Observe::default()
        }));
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        let mut polls = 0;
        while log.current().mesh().stored(&key).is_some() {
            assert!(polls < 100, "the route was never deleted");
            session.handle_events(
                vec![WatchEvent::ServedVersions(BTreeMap::new())],
                &log.current(),
            );
            commit_pending(&mut session, &log).await;
            polls += 1;
        }
        assert!(polls > 1, "{polls}");
    }

    #[tokio::test]
    async fn listed_pods_get_the_current_locality_of_their_node() {
        let log = FakeConsensus::new();
        let syncer = new_syncer(&log);
        let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
        session
            .pending
            .upsert(ObservedItem::Namespace("shop".to_owned()));
        // This pod was deleted while no watch was running.
        let (gone, here) = (Name::new("shop", "web-0"), Name::new("shop", "web-1"));
        session.pod_nodes.insert(gone, "n1".to_owned());
        // At the end of the list, the node is known, has moved, or is not known yet.
        for (node, expected) in [
            (Some("eu/a"), "eu/a"),
            (Some("eu/b"), "eu/b"),
            (None, "eu/b"),
        ] {
            let node = node.map(|at| ("n1".to_owned(), at.to_owned()));
            *session.localities.lock().unwrap() = node.into_iter().collect();
            let read = Instance {
                node: "n1".to_owned(),
                locality: String::new(),
                ..pod("web-1", source("p1", 1))
            };
            let list = WatchEvent::List(WatchedKind::Pods, vec![ObservedItem::Pod(Box::new(read))]);
            session.handle_events(vec![list], &log.current());
            commit_pending(&mut session, &log).await;
            let now = log.current();
            let locality = &now.mesh().instances().get(&here).unwrap().instance.locality;
            assert_eq!(locality, expected);
            assert!(session.pod_nodes.keys().eq([&here]));
        }
    }

    #[tokio::test]
    async fn lower_versions_take_effect_after_an_etcd_restore() {
        let log = FakeConsensus::new();
        log.write(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: vec![k8s_service("web", "10.96.0.1", source("web", 900))],
            ..Observe::default()
        }));
        let client = stub::stalling_client(|path, _| {
            let (kind, item) = match path {
                "/api/v1/namespaces" => ("NamespaceList", json!({"metadata": {"name": "shop"}})),
                "/api/v1/services" => {
                    let service = json!({
                        "metadata": {"namespace": "shop", "name": "web", "uid": "web", "resourceVersion": "400"},
                        "spec": {"clusterIPs": ["10.96.0.2"], "selector": {"app": "web"}, "ports": [{"port": 80}]},
                    });
                    ("ServiceList", service)
                }
                _ if path.ends_with("?watch") => return None,
                _ => return Some((StatusCode::NOT_FOUND, json!({}))),
            };
            let list = json!({
                "apiVersion": "v1", "kind": kind, "metadata": {"resourceVersion": "500"}, "items": [item],
            });
            Some((StatusCode::OK, list))
        });
        let syncer = syncer_with(client, &log);
        let key = ObjectKey::new(Kind::Service, Name::new("shop", "web"));
        let mut states = log.state();
        let moved = states.wait_for(|state| {
            let stored = state.mesh().stored(&key);
            stored.is_some_and(|stored| stored.json.contains("10.96.0.2"))
        });
        tokio::select! {
            () = syncer.run_term(1) => panic!("the sync loop exited"),
            seen = tokio::time::timeout(Duration::from_secs(30), moved) => drop(seen.unwrap().unwrap()),
        }
    }

    #[test]
    fn unconfirmed_deletions_are_tracked_per_kind() {
        let metrics = K8sSyncMetrics::default();
        metrics.set_unconfirmed(WatchedKind::Pods, 20);
        metrics.set_unconfirmed(WatchedKind::Objects(Kind::Service), 0);
        let unconfirmed = |kind| {
            metrics
                .unconfirmed
                .get_or_create(&KindLabels { kind })
                .get()
        };
        assert_eq!((unconfirmed("pods"), unconfirmed("services")), (20, 0));
    }
}
