//! The task that syncs Kubernetes objects into the Raft log. Runs on the leader only.
//!
//! `sources` produces watch events, `session` applies them to `resource_index` and `pending`, and
//! `pending` diffs the observed objects against the committed state. `certificates` fetches the
//! Secrets and ConfigMaps of gateways, and `parking` sets aside the changes that wait for servers.
//!
//! Pods are too many to wait for their list. `pod_sources` watches them from the previous leader's
//! `checkpoint` while it lists them, and `pod_order` merges the two.

mod certificates;
mod checkpoint;
pub(super) mod compact;
mod etcd_restore;
mod finalize;
mod gateway_sources;
mod metrics;
mod parking;
pub(super) mod pending;
mod pod_order;
mod pod_sources;
pub(super) mod resource_index;
pub(super) mod resource_metadata;
mod session;
mod sources;
mod watch_set;

use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::client::watch::WatchedKind;
use super::excluded::ExcludedNamespaces;
use super::gateways::GatewaySupport;
use super::gateways::deployed::DeployedGateways;
use super::gateways::provisioner::Provisioner;
use super::ingresses::IngressSync;
use super::status::limited_proxies;
use super::status::writer::{AckSource, StatusWriter};
use controller_core::consensus::LeaderConsensus;
use controller_core::consensus::handover::OpenHandovers;
use controller_core::util::supervise::Stage;
use controller_model::{ApplyResult, Command, Observe, Proposal, State};

use etcd_restore::StorageVersions;
pub use metrics::K8sSyncMetrics;
use pending::PendingChanges;
use pod_order::PodOrder;
use session::SyncSession;

/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Task that syncs Kubernetes objects into the Raft log while this controller is the leader.
pub struct K8sSyncer {
    client: Client,
    log: Arc<dyn LeaderConsensus>,
    acks: Arc<dyn AckSource>,
    author: String,
    metrics: K8sSyncMetrics,
    /// `None` unless gateways are enabled.
    gateways: Option<GatewaySupport>,
    /// The `linkerd_domain` of meshed pods.
    linkerd_domain: Option<String>,
    excluded: ExcludedNamespaces,
}

impl std::fmt::Debug for K8sSyncer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("K8sSyncer")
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
            gateways: None,
            linkerd_domain: None,
            excluded: ExcludedNamespaces::default(),
        }
    }

    /// Enables ingress gateways if `gateways` is set.
    #[must_use]
    pub fn with_gateways(self, gateways: Option<GatewaySupport>) -> Self {
        Self { gateways, ..self }
    }

    /// Makes the pods' proxies set Linkerd's identity header if `domain` is set.
    #[must_use]
    pub fn with_linkerd_domain(mut self, domain: Option<&str>) -> Self {
        self.linkerd_domain = domain.map(str::to_owned);
        self
    }

    /// Writes no statuses to the Service routes of these namespaces.
    #[must_use]
    pub fn with_excluded(self, excluded: ExcludedNamespaces) -> Self {
        Self { excluded, ..self }
    }

    /// Runs until the stage stops.
    pub fn start(self, stage: &Stage) {
        stage.spawn_until_stopped("kubernetes", self.run());
    }

    async fn run(self) {
        let mut terms = self.log.term();
        loop {
            self.metrics.end_term();
            let Ok(Some(term)) = terms.wait_for(Option::is_some).await.map(|term| *term) else {
                return;
            };
            self.metrics.observing.set(1);
            info!(term, "watching Kubernetes");
            tokio::select! {
                lost = terms.wait_for(|now| *now != Some(term)) => if lost.is_err() { return },
                () = self.run_term(term) => {}
            }
        }
    }

    /// Syncs during one Raft term. Starts again after an etcd restore.
    async fn run_term(&self, term: u64) {
        let mut states = self.log.state();
        // Read barrier: lists are diffed against the state, which must include all writes of
        // earlier leaders.
        while let Err(error) = self.log.read().await {
            debug!(term, failure = %error, "waiting for the entries of earlier terms to be applied");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        // Service account identities need the trust domain, which the cluster's first entry sets.
        let ready = states.wait_for(|state| !state.mesh().original_domain().is_empty());
        let Ok(trust_domain) = ready
            .await
            .map(|state| state.mesh().original_domain().to_owned())
        else {
            return;
        };
        let checkpoint = states.borrow().pod_checkpoint();
        let mut versions = StorageVersions::committed(&committed_state(&states));
        // A watch from a version that the restored storage has not reached would stay silent.
        let watched = checkpoint.map_or(0, |it| it.resume_from.max(it.newest));
        versions.raise(WatchedKind::Pods, watched);
        let mut pending = PendingChanges::default();
        let mut pod_order = checkpoint.map(PodOrder::resume).unwrap_or_default();
        loop {
            let mut session = SyncSession::new(self, term, trust_domain.clone());
            session.pending = pending;
            session.pod_order = pod_order;
            let deployed = watch::Sender::default();
            let (limited, entries) = (watch::Sender::default(), session.entries.subscribe());
            let status_writer = StatusWriter {
                client: self.client.clone(),
                acks: Arc::clone(&self.acks),
                entries: session.entries.subscribe(),
                states: self.log.state(),
                deployed: deployed.subscribe(),
                limited: limited.subscribe(),
                excluded: self.excluded.clone(),
            };
            let ingresses = IngressSync {
                client: self.client.clone(),
                is_enabled: self.gateways.as_ref().is_some_and(|it| it.config.ingresses),
                states: self.log.state(),
                deployed: deployed.subscribe(),
            };
            let commit = |batch| Box::pin(self.propose(Observe { term, ..batch }));
            let restored = etcd_restore::wait_for_restore(&self.client, versions);
            let restored = tokio::select! {
                restored = session.run(&mut states, restored) => restored,
                () = status_writer.run() => None,
                () = limited_proxies::poll(&*self.acks, self.log.state(), limited) => None,
                () = self.provision(deployed) => None,
                () = Box::pin(ingresses.run(commit)) => None,
                () = finalize::run(&*self.log, entries) => None,
            };
            let Some(restored) = restored else { return };
            versions = restored;
            let newest = StorageVersions::committed(&committed_state(&states));
            pending = PendingChanges::after_restore(newest);
            pod_order = PodOrder::default();
        }
    }

    /// Provisions Gateways until the future is dropped.
    async fn provision(&self, deployed: watch::Sender<Option<DeployedGateways>>) {
        let Some(support) = self.gateways.clone() else {
            return std::future::pending().await;
        };
        let provisioner = Provisioner::new(self.client.clone(), support);
        Box::pin(provisioner.run(self.log.state(), deployed)).await;
    }

    /// Proposes a batch within its handovers, and returns the result of applying it.
    async fn propose(&self, observe: Observe) -> Result<ApplyResult, String> {
        let handovers = self.begin_handovers(&observe).await?;
        self.write(observe, self.await_servers(handovers).await?)
            .await
    }

    async fn begin_handovers(&self, observe: &Observe) -> Result<OpenHandovers, String> {
        let command = Command::Observe(observe.clone());
        OpenHandovers::begin(&*self.log, &command)
            .await
            .map_err(|error| error.to_string())
    }

    async fn await_servers(&self, mut handovers: OpenHandovers) -> Result<OpenHandovers, String> {
        let waiting = handovers.await_servers(&*self.log, |servers| self.acks.proxies_of(servers));
        waiting.await.map_err(|error| error.to_string())?;
        Ok(handovers)
    }

    /// Proposes a batch whose servers are prepared.
    async fn write(
        &self,
        observe: Observe,
        handovers: OpenHandovers,
    ) -> Result<ApplyResult, String> {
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
        for warning in handovers.finish(&*self.log, applied.index).await {
            warn!("{warning}");
        }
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

/// Clones the committed state, to release the borrow. A borrow blocks applying entries, and soon
/// all of Raft. A slow list would then cause an election, and the next leader would start with the
/// same list.
fn committed_state(states: &watch::Receiver<Arc<State>>) -> Arc<State> {
    states.borrow().clone()
}
