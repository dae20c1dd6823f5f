//! One run of the sync loop: applies watch events to the pending changes, and commits them in
//! batches.

mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::DynamicObject;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::certificates::CertificateSync;
use super::checkpoint::CheckpointSchedule;
use super::etcd_restore::StorageVersions;
use super::gateway_sources::{disabled, touched};
use super::pending::{ListOutcome, ObservedItem, PendingChanges};
use super::pod_order::PodOrder;
use super::resource_index::{ResourceEntries, ResourceIndex};
use super::sources::{
    EventStream, Localities, WatchEvent, custom_resources, namespace_labels, namespaces, nodes,
    poll_versions, services, slices,
};
use super::watch_set::WatchSet;
use super::{K8sSyncer, RETRY_INTERVAL, committed_state};
use crate::client::versions::{ApiVersions, ServedVersions};
use crate::client::watch::WatchedKind;
use crate::translate::reference_grant::ReferenceGrants;
use controller_core::consensus::handover::OpenHandovers;
use controller_core::jwks::prefetch_keys;
use controller_core::util::analysis::run_in_place;
use controller_model::Command;
use controller_model::{Kind, Observe, State};

/// Delay after a commit. The first change is proposed at once, and those that follow are batched: a
/// rollout causes dozens within milliseconds.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// More events, such as a page of a list, would delay the other tasks of the thread.
const MAX_INLINE_EVENTS: usize = 100;

/// A parked batch whose wait is over.
struct PreparedBatch {
    batch: Observe,
    namespaces: BTreeSet<String>,
    handovers: Result<OpenHandovers, String>,
}

/// The sync state of one term.
pub(super) struct SyncSession<'a> {
    syncer: &'a K8sSyncer,
    term: u64,
    trust_domain: String,
    localities: Localities,
    index: ResourceIndex,
    /// Publishes the resources to the status writer.
    pub(super) entries: watch::Sender<ResourceEntries>,
    pub(super) pending: PendingChanges,
    pub(super) pod_order: PodOrder,
    checkpoints: CheckpointSchedule,
    /// The ReferenceGrants of a list that is not complete yet.
    listed_grants: Vec<DynamicObject>,
    versions: ApiVersions,
    /// Kinds whose list and watch must be restarted.
    to_relist: BTreeSet<WatchedKind>,
    /// When to retry after a failed proposal.
    retry_at: Option<Instant>,
    /// Whether the last proposal failed, and so may still commit.
    is_in_doubt: bool,
    /// `None` unless gateways are enabled.
    certificates: Option<CertificateSync>,
    /// The batches that wait for the servers of their handovers.
    parked: FuturesUnordered<BoxFuture<'a, PreparedBatch>>,
}

impl<'a> SyncSession<'a> {
    pub(super) fn new(syncer: &'a K8sSyncer, term: u64, trust_domain: String) -> Self {
        let sealer = syncer
            .gateways
            .as_ref()
            .map(|support| support.sealer.clone());
        Self {
            certificates: sealer.map(|sealer| CertificateSync::new(&syncer.client, sealer)),
            syncer,
            term,
            trust_domain,
            localities: Localities::default(),
            index: ResourceIndex::default(),
            entries: watch::Sender::default(),
            pending: PendingChanges::default(),
            pod_order: PodOrder::default(),
            checkpoints: CheckpointSchedule::default(),
            listed_grants: Vec::new(),
            versions: ApiVersions::default(),
            to_relist: BTreeSet::new(),
            retry_at: None,
            is_in_doubt: false,
            parked: FuturesUnordered::new(),
        }
    }

    /// Syncs until `restored` completes, and returns its result. Returns only between proposals, so
    /// that none can follow a later observation. Returns `None` if there is nothing left to watch.
    pub(super) async fn run(
        &mut self,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = StorageVersions>,
    ) -> Option<StorageVersions> {
        let mut watches = WatchSet::default();
        let kinds = [
            WatchedKind::Nodes,
            WatchedKind::Namespaces,
            WatchedKind::Pods,
            WatchedKind::PodChanges,
            WatchedKind::Slices,
            WatchedKind::Versions,
        ];
        let state = committed_state(states);
        self.index.has_gateways = self.syncer.gateways.is_some();
        for kind in kinds.into_iter().chain(self.initial_kinds(&state)) {
            watches.insert(kind, self.watch(kind));
        }
        drop(state);
        self.pending.await_policy_inputs();
        self.process_events(watches, states, restored).await
    }

    /// Returns the kinds of object that are watched from the start. Routes and ReferenceGrants are
    /// watched once their versions are known.
    fn initial_kinds(&self, state: &State) -> Vec<WatchedKind> {
        let is_needed = |kind: Kind| match &self.syncer.gateways {
            // Mesh-wide policies select namespaces too.
            _ if kind == Kind::Namespace => true,
            _ if !kind.is_gateway_kind() => !kind.is_route() && kind != Kind::ServiceImport,
            Some(_) => kind != Kind::ReferenceGrant,
            None => state.observed().keys().any(|key| key.kind() == kind),
        };
        let needed = Kind::ALL.into_iter().filter(|kind| is_needed(*kind));
        needed.map(WatchedKind::Objects).collect()
    }

    /// Applies changed grants to the routes, also to the committed versions of rejected ones.
    fn follow_grants(&mut self, state: &State) {
        for seen in self.index.reevaluate_routes() {
            self.pending.upsert(seen);
        }
        for change in self.index.reevaluate_rejected_routes(state) {
            match change {
                Ok(seen) => self.pending.upsert(seen),
                Err(key) => self.pending.delete(key),
            }
        }
    }

    /// Whether nothing waits for a change of the committed state.
    fn is_idle(&self, state: &State) -> bool {
        let certificates = self.certificates.as_ref();
        self.pending.is_empty() && certificates.is_none_or(|sync| sync.is_current(state.mesh()))
    }

    /// Runs the sync loop on the given watches.
    async fn process_events(
        &mut self,
        mut watches: WatchSet,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = StorageVersions>,
    ) -> Option<StorageVersions> {
        let mut restored = std::pin::pin!(restored);
        let mut may_have_backlog = false;
        loop {
            let unaddressed = states.borrow().mesh().unaddressed_count();
            self.syncer.metrics.set_unaddressed(unaddressed);
            self.syncer.metrics.set_unwatched(self.pending.unlisted());
            let certificates = self
                .certificates
                .as_ref()
                .filter(|_| self.retry_at.is_none());
            let fetch_at = certificates.and_then(|sync| sync.retry_at);
            tokio::select! {
                // New events precede a backlog, and a steady flow of them must starve nothing else.
                biased;
                versions = &mut restored => return Some(versions),
                () = sleep_until_some(self.retry_at) => self.retry_at = None,
                Some(prepared) = self.parked.next() => {
                    self.pending.parked.release(&prepared.namespaces);
                    let writing = self.write(prepared.batch, prepared.handovers, states);
                    watches.read_during(writing).await;
                }
                next = watches.next() => match next {
                    Some(events) => {
                        let is_long = events.len() > MAX_INLINE_EVENTS
                            || events.iter().any(WatchEvent::ends_list);
                        let state = committed_state(states);
                        run_in_place(is_long, || self.handle_events(events, &state));
                    }
                    None => return None,
                },
                () = std::future::ready(()), if may_have_backlog => {}
                // An object from `maille apply` that blocked a pending change may be gone.
                changed = states.changed() => match changed {
                    Ok(()) if self.is_idle(&committed_state(states)) => continue,
                    Ok(()) => {}
                    Err(_) => return None,
                },
                () = sleep_until_some(fetch_at) => {}
            }
            self.follow_grants(&committed_state(states));
            let entries = self.index.entries();
            self.entries.send_if_modified(|published| {
                let differs = !published.ptr_eq(entries);
                published.clone_from(entries);
                differs
            });
            for kind in std::mem::take(&mut self.to_relist) {
                watches.insert(kind, self.watch(kind));
            }
            may_have_backlog = watches.read_during(self.commit_batch(states)).await;
            if may_have_backlog {
                watches.read_during(tokio::time::sleep(BATCH_DELAY)).await;
            }
        }
    }

    fn watch(&self, kind: WatchedKind) -> EventStream {
        let client = self.syncer.client.clone();
        match kind {
            WatchedKind::Namespaces => namespaces(client),
            WatchedKind::Objects(Kind::Service) => services(client),
            WatchedKind::Objects(Kind::Namespace) => namespace_labels(client),
            WatchedKind::Objects(kind) if kind.is_gateway_kind() && self.certificates.is_none() => {
                disabled(kind)
            }
            WatchedKind::Objects(Kind::Secret) => touched::<Secret>(client, Kind::Secret),
            WatchedKind::Objects(Kind::ConfigMap) => touched::<ConfigMap>(client, Kind::ConfigMap),
            WatchedKind::Objects(_) | WatchedKind::Grants => {
                custom_resources(client, kind, &self.versions.api_version(kind))
            }
            WatchedKind::Versions => poll_versions(client),
            WatchedKind::Pods => self.pod_source().list(),
            WatchedKind::PodChanges => match self.pod_order.position() {
                Some(version) => self.pod_source().watch(version),
                None => stream::empty().boxed(),
            },
            WatchedKind::Slices => slices(client),
            WatchedKind::Nodes => nodes(client, self.localities.clone()),
        }
    }

    fn handle_events(&mut self, events: Vec<WatchEvent>, state: &State) {
        self.index.committed.clone_from(state.mesh());
        let mut localities = BTreeMap::new();
        for event in events {
            match event {
                WatchEvent::Upserted(seen) => self.pending.upsert(seen),
                WatchEvent::Deleted(key) => self.pending.delete(key),
                WatchEvent::List(kind, seen) => self.apply_list(kind, seen, state),
                WatchEvent::Pod(event) => self.handle_pod_event(event, state),
                WatchEvent::NodeLocality(node, locality) => drop(localities.insert(node, locality)),
                WatchEvent::Zones(zones) => self.pending.set_zones(zones),
                WatchEvent::ResourceListStarted(WatchedKind::Objects(kind)) => {
                    self.index.start_list(kind)
                }
                WatchEvent::ResourceListed(WatchedKind::Objects(kind), object) => {
                    self.index.add_listed(kind, *object)
                }
                WatchEvent::ResourceListEnded(WatchedKind::Objects(kind)) => {
                    let seen = self.index.end_list(kind);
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
                WatchEvent::ResourceListStarted(_) => self.listed_grants.clear(),
                WatchEvent::ResourceListed(_, grant) => self.listed_grants.push(*grant),
                WatchEvent::ResourceListEnded(_) => {
                    let grants = std::mem::take(&mut self.listed_grants);
                    self.index.update_grants(|all| all.apply_list(grants))
                }
                WatchEvent::ResourceUpserted(_, grant) => {
                    self.index.update_grants(|grants| grants.put(*grant))
                }
                WatchEvent::ResourceDeleted(_, grant) => {
                    self.index.update_grants(|grants| grants.remove(&grant))
                }
                WatchEvent::Touched(kind, name) => {
                    if let Some(certificates) = &mut self.certificates {
                        certificates.mark_stale(kind, name);
                    }
                }
                WatchEvent::KindNotServed(WatchedKind::Grants) => {
                    self.index.update_grants(ReferenceGrants::mark_unavailable)
                }
                WatchEvent::KindNotServed(kind) => self.pending.mark_listed(kind),
                WatchEvent::Interrupted(kind) => self.pending.await_list(kind),
                WatchEvent::ServedVersions(served) => self.select_versions(&served, state),
            }
        }
        self.pending.set_localities(&localities, state);
    }

    fn select_versions(&mut self, served: &ServedVersions, state: &State) {
        for kind in self.versions.choose(served) {
            info!(
                ?kind,
                version = self.versions.api_version(kind),
                "watching this API version"
            );
            self.to_relist.insert(kind);
            if kind == WatchedKind::Grants && self.syncer.gateways.is_some() {
                self.to_relist
                    .insert(WatchedKind::Objects(Kind::ReferenceGrant));
            }
        }
        for kind in self.versions.removed_kinds(served) {
            self.remove_kind(kind, state);
        }
    }

    /// Deletes all objects of a kind that the cluster has stopped serving.
    fn remove_kind(&mut self, kind: Kind, state: &State) {
        if state.observed().keys().any(|key| key.kind() == kind) {
            self.index.start_list(kind);
            let empty = self.index.end_list(kind);
            self.apply_list(WatchedKind::Objects(kind), empty, state);
        }
    }

    fn apply_list(&mut self, kind: WatchedKind, seen: Vec<ObservedItem>, state: &State) {
        let outcome = self.pending.apply_list(kind, seen, state);
        self.report_list(kind, outcome);
    }

    /// Reports the outcome of a list, and lists again if it needs a confirmation.
    fn report_list(&mut self, kind: WatchedKind, outcome: ListOutcome) {
        match outcome {
            ListOutcome::Accepted => {
                self.syncer.metrics.set_unconfirmed(kind, 0);
                info!(?kind, "listed");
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

    /// Builds the next batch, with the Secrets and ConfigMaps that its objects reference.
    async fn next_batch(&mut self, state: &State) -> Observe {
        let batch = self.pending.next_batch(self.term, state);
        let Some(certificates) = &mut self.certificates else {
            return batch;
        };
        if certificates.refresh(state, &batch, &mut self.pending).await {
            self.pending.next_batch(self.term, state)
        } else {
            batch
        }
    }

    /// Proposes one batch, so that later events can precede the rest or fix a failure. Returns
    /// whether it was committed.
    async fn commit_batch(&mut self, states: &mut watch::Receiver<Arc<State>>) -> bool {
        while self.retry_at.is_none() {
            let state = states.borrow().clone();
            // An empty batch is a barrier: once it is applied, the state shows whether the failed
            // proposal has committed.
            let observe = if self.is_in_doubt {
                Observe {
                    term: self.term,
                    ..Observe::default()
                }
            } else {
                self.next_batch(&state).await
            };
            if observe.is_empty() && !self.is_in_doubt && !self.is_checkpoint_due(&state) {
                break;
            }
            let mut objects = observe.objects.iter();
            if objects.any(|object| object.key.kind() == Kind::JwtPolicy) {
                let (log, command) = (&*self.syncer.log, Command::Observe(observe.clone()));
                prefetch_keys(log, &self.syncer.author, command).await;
            }
            let handovers = match self.syncer.begin_handovers(&observe).await {
                Ok(open)
                    if open.awaits_servers() && self.pending.parked.is_free(&open.namespaces()) =>
                {
                    self.park(observe, open, &state);
                    continue;
                }
                Ok(open) => self.syncer.await_servers(open).await,
                Err(error) => Err(error),
            };
            return self.write(observe, handovers, states).await;
        }
        false
    }

    /// Sets aside the part of a batch that waits for servers. The rest is still pending.
    fn park(&mut self, batch: Observe, open: OpenHandovers, state: &State) {
        let namespaces = open.namespaces();
        let batch = self.pending.parked.park(&namespaces, batch, state);
        let waiting = self.syncer.await_servers(open);
        self.parked.push(
            waiting
                .map(|handovers| PreparedBatch {
                    batch,
                    namespaces,
                    handovers,
                })
                .boxed(),
        );
    }

    /// Proposes a batch, and returns whether it was committed. Otherwise its items stay pending.
    async fn write(
        &mut self,
        mut batch: Observe,
        handovers: Result<OpenHandovers, String>,
        states: &mut watch::Receiver<Arc<State>>,
    ) -> bool {
        batch.pod_checkpoint = self.checkpoint_after(&batch, &committed_state(states));
        let syncer = self.syncer;
        let writing = async {
            let applied = syncer.write(batch.clone(), handovers?).await?;
            // The next diff must be against the state that includes this batch.
            let caught_up = states.wait_for(|state| state.mesh().index() >= applied.index);
            caught_up
                .await
                .map(|_| applied.skipped)
                .map_err(|error| error.to_string())
        };
        let result = writing.await;
        self.is_in_doubt = result.is_err();
        match result {
            Ok(skipped) => {
                self.pending.mark_committed(&batch);
                if batch.pod_checkpoint.is_some() {
                    self.checkpoints.record_write(Instant::now());
                }
                if skipped as usize == batch.len() {
                    self.pending.mark_skipped(&batch);
                }
            }
            Err(error) => {
                warn!(term = self.term, failure = %error, "cannot commit changes from Kubernetes; retrying");
                self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
            }
        }
        !self.is_in_doubt
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod generated;
#[cfg(test)]
mod tests;
