//! Cluster bootstrap: resumes an existing membership, founds a new cluster, or joins by token.
//!
//! A cluster is founded only when exactly the expected number of controllers see each other and
//! none is in a cluster yet, never after a timeout. The one with the lowest directory ID writes the
//! first membership. The others wait until they appear in it.

mod decide;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tonic::Code;
use xds_api::maille::v1 as proto;

use self::decide::{BootstrapPeer, BootstrapStep, decide};
use crate::core::{RaftNode, Stores, leadership};
use crate::leadership::{fast_failover, maintenance};
use crate::recovery::fencing::{check_epoch, check_rollback};
use crate::storage::scrub;
use crate::storage::{issuance_archive, payload};
use crate::transport::discovery;
use crate::transport::network::{ChannelKind, PeerConnections, with_timeout};
use crate::types::Types;
use crate::types::{NodeId, Payload, Peer};
use crate::{Phase, Raft, RaftError, RaftSettings, propose, take};
use controller_core::util::telemetry::error_chain;
use controller_model::LEVELS;
use controller_store::directory::{DataDirectory, DirectoryMembership};

/// Interval between discovery rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// A join makes the leader write three entries.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the status is published without a change of role, in case the full metrics lagged.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// Rounds between repeated log messages.
const ROUNDS_PER_LOG: u32 = 25;

impl Raft {
    /// Becomes a member and runs until the stage stops.
    pub async fn bootstrap(self, stores: Stores) {
        let stopping = self.0.stage.stopping();
        let result = tokio::select! {
            () = stopping.cancelled() => return,
            result = self.become_member(stores) => result,
        };
        match result {
            Ok(core) => self.publish_status(core).await,
            Err(error) => {
                let text = error_chain(&error);
                tracing::error!(
                    error = text,
                    "this controller cannot participate in the cluster"
                );
                self.0.phase.send_replace(Phase::Failed(text.clone()));
                self.fail(text);
                stopping.cancelled().await;
            }
        }
    }

    async fn become_member(&self, stores: Stores) -> Result<Arc<RaftNode>, RaftError> {
        if let Some(node) = self.stored_node_id(&stores)? {
            let responses = self.hello_peers(HELLO_TIMEOUT).await;
            check_epoch(
                &self.0.directory,
                node,
                stores.last_position().index,
                &responses,
            )?;
            check_rollback(&self.0.directory, node, &stores, &responses)?;
            responses
                .iter()
                .for_each(|response| self.0.match_indexes.merge(response));
            return self.start_core(stores, node, None).await;
        }
        if let Some(token) = self.0.settings.join_token.clone() {
            let node = self.join(&token).await?;
            self.persist_node_id(node)?;
            return self.start_core(stores, node, None).await;
        }
        match self.discover_cluster().await {
            BootstrapStep::Join(_) => {
                let node = self.join("").await?;
                self.persist_node_id(node)?;
                self.start_core(stores, node, None).await
            }
            BootstrapStep::Initialize(members) => {
                let node = self.find_local(members.iter());
                let node = node.ok_or_else(|| {
                    RaftError::Rejected(
                        "this controller is not one of the bootstrap members".into(),
                    )
                })?;
                let core = self.start_core(stores, node, Some(members)).await?;
                self.persist_node_id(node)?;
                Ok(core)
            }
            BootstrapStep::Member(node) => {
                self.persist_node_id(node)?;
                self.start_core(stores, node, None).await
            }
            BootstrapStep::Wait(reason) | BootstrapStep::Fail(reason) => {
                Err(RaftError::Rejected(reason))
            }
        }
    }

    /// Returns the node ID if the data directory or its log records a membership.
    fn stored_node_id(&self, stores: &Stores) -> Result<Option<NodeId>, RaftError> {
        if let Some(stored) = self.0.directory.identity().membership {
            if stored.cluster != self.0.settings.cluster {
                return Err(RaftError::Store(controller_store::StoreError::Foreign {
                    path: self.0.directory.path().to_path_buf(),
                    kind: "cluster",
                    found: stored.cluster,
                    expected: self.0.settings.cluster.clone(),
                }));
            }
            return Ok(Some(stored.node));
        }
        // A founder may have crashed after writing the first entry but before storing its identity.
        let first = stores.log.read(0..1, usize::MAX)?;
        let Some(first) = first.into_iter().next() else {
            return Ok(None);
        };
        let Ok(entry) = payload::from_stored(first) else {
            return Ok(None);
        };
        let Payload::Membership(founders) = entry.payload else {
            return Ok(None);
        };
        let node = self.find_local(founders.nodes());
        if let Some(node) = node {
            self.persist_node_id(node)?;
        }
        Ok(node)
    }

    /// Returns the member that has this controller's data directory.
    fn find_local<'a>(
        &self,
        mut members: impl Iterator<Item = (&'a NodeId, &'a Peer)>,
    ) -> Option<NodeId> {
        let directory = self.0.directory.id().to_string();
        let local = members.find(|(_, peer)| peer.directory == directory);
        local.map(|(id, _)| *id)
    }

    fn persist_node_id(&self, node: NodeId) -> Result<(), RaftError> {
        let membership = DirectoryMembership {
            cluster: self.0.settings.cluster.clone(),
            node,
        };
        Ok(self.0.directory.join(membership)?)
    }

    async fn start_core(
        &self,
        stores: Stores,
        node: NodeId,
        initial_members: Option<BTreeMap<NodeId, Peer>>,
    ) -> Result<Arc<RaftNode>, RaftError> {
        let (settings, directory) = (&self.0.settings, &self.0.directory);
        let core = RaftNode::start(
            settings,
            directory,
            stores,
            node,
            self.network(node),
            self.0.state.clone(),
        )
        .await?;
        let core = Arc::new(core);
        if let Some(members) = initial_members {
            let result = core.engine.initialize(members).await;
            result.map_err(|error| RaftError::Engine(error.to_string()))?;
            tracing::info!(node, "bootstrapped the cluster");
        }
        self.0.core.send_replace(Some(core.clone()));
        self.0.phase.send_replace(Phase::Running);
        let stopping = self.0.stage.stopping();
        if let Some(queue) = take(&self.0.queue) {
            let batcher = propose::run(self.clone(), core.clone(), queue, stopping.clone());
            self.spawn("proposals", batcher);
        }
        let failover = fast_failover::run(core.clone(), settings.timing.election_max, stopping);
        self.spawn("fast failover", failover);
        let archive = issuance_archive::run(self.clone(), core.clone());
        self.spawn("issuance archive", archive);
        self.spawn("scrub", scrub::run(self.clone(), core.clone()));
        self.spawn("peer discovery", discovery::run(self.clone(), core.clone()));
        self.spawn("rollback window", super::rollback_window::run(self.clone()));
        self.spawn("maintenance", maintenance::run(self.clone(), core.clone()));
        Ok(core)
    }

    /// Publishes leadership changes and enables elections once voting is allowed. Runs until Raft
    /// stops.
    async fn publish_status(&self, core: Arc<RaftNode>) {
        let stopping = self.0.stage.stopping();
        let may_vote_at = tokio::time::Instant::from_std(core.may_vote_at);
        // The full metrics change several times per entry, so only changes of role wake this task.
        let (metrics, mut roles) = (core.engine.metrics(), core.engine.server_metrics());
        let (mut elections_enabled, mut has_exited, mut role) = (false, false, None);
        loop {
            let (latest, catching_up, stopped) = {
                let snapshot = metrics.borrow_watched();
                let now = std::time::Instant::now();
                core.progress.lock().observe(&snapshot, now);
                (
                    leadership(&snapshot),
                    maintenance::awaits_promotion(&snapshot),
                    snapshot.running_state.clone().err(),
                )
            };
            if let Some(fatal) = stopped {
                if !stopping.is_cancelled() {
                    let text = format!("Raft has stopped: {fatal}");
                    self.fail(text);
                }
                stopping.cancelled().await;
                return;
            }
            if has_exited {
                return;
            }
            // The leader's tasks begin when the mesh is served, as they do after an election.
            let is_serving_leader =
                latest.is_leader && self.0.state.borrow().check_served().is_ok();
            publish(&self.0.is_leader, is_serving_leader);
            publish(&self.0.is_catching_up, catching_up);
            let term = latest.is_leader.then_some(latest.term);
            core.losses.lock().observe(term, std::time::Instant::now());
            publish(&self.0.term, is_serving_leader.then_some(latest.term));
            publish(&self.0.leadership, latest);
            tokio::select! {
                () = stopping.cancelled() => return,
                () = tokio::time::sleep_until(may_vote_at), if !elections_enabled => {
                    core.engine.runtime_config().elect(true);
                    elections_enabled = true;
                }
                () = tokio::time::sleep(STATUS_INTERVAL) => {}
                is_running = role_change(&mut roles, &mut role) => has_exited = !is_running,
            }
        }
    }

    /// Polls the peers until this directory is a member or may found the cluster.
    async fn discover_cluster(&self) -> BootstrapStep {
        let mut round = 0u32;
        loop {
            let responses = self.hello_peers(HELLO_TIMEOUT).await;
            let reason = match self.next_step(&responses, round) {
                BootstrapStep::Wait(reason) => reason,
                BootstrapStep::Join(reason) if !self.0.settings.peers_are_members => reason,
                step => return step,
            };
            if round.is_multiple_of(ROUNDS_PER_LOG) {
                tracing::info!("waiting for {reason}");
            }
            round += 1;
            self.0.phase.send_replace(Phase::Joining(reason));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends `Hello` to the configured peers and returns the responses that arrive in time.
    pub(crate) async fn hello_peers(&self, timeout: Duration) -> Vec<proto::HelloResponse> {
        let inner = &self.0;
        broadcast_hello(
            &inner.settings,
            &inner.directory,
            &inner.connections,
            timeout,
        )
        .await
    }

    fn next_step(&self, responses: &[proto::HelloResponse], round: u32) -> BootstrapStep {
        let settings = &self.0.settings;
        let local = BootstrapPeer {
            name: settings.name.clone(),
            directory: self.0.directory.id().to_string(),
            address: settings.advertise.peers.clone(),
        };
        let are_all_empty = responses.len() + 1 >= settings.bootstrap_expect as usize
            && responses.iter().all(|response| !response.initialized);
        let blocker = settings
            .founding_blocker
            .as_ref()
            .and_then(|blocker| blocker.borrow().clone());
        match blocker {
            Some(awaited) if are_all_empty => BootstrapStep::Wait(awaited),
            _ => decide(&local, settings.bootstrap_expect, responses, round),
        }
    }

    /// Sends join requests until a peer accepts or permanently rejects one. Without a token, this
    /// controller must be listed in the peers' configuration.
    async fn join(&self, token: &str) -> Result<NodeId, RaftError> {
        let settings = &self.0.settings;
        let request = proto::JoinRequest {
            cluster_id: settings.cluster.clone(),
            name: settings.name.clone(),
            directory: self.0.directory.id().to_string(),
            peer_address: settings.advertise.peers.clone(),
            xds_address: settings.advertise.xds.clone(),
            admin_address: settings.advertise.admin.clone(),
            token: token.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            min_level: *LEVELS.start(),
            max_level: *LEVELS.end(),
        };
        let awaited = "a leader to accept the join request; if there is no leader for a long \
                       time, see docs/guides/disaster-recovery.md";
        self.0.phase.send_replace(Phase::Joining(awaited.into()));
        loop {
            for address in settings.other_peers() {
                if let Some(node) = self.join_via(address, request.clone()).await? {
                    return Ok(node);
                }
            }
            // A peer that has only just become a member may not have listed this controller. If it
            // is one of the founders, there may be no leader until it takes its place.
            if token.is_empty() {
                let responses = self.hello_peers(HELLO_TIMEOUT).await;
                if let BootstrapStep::Member(node) = self.next_step(&responses, 1) {
                    return Ok(node);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn join_via(
        &self,
        address: &str,
        request: proto::JoinRequest,
    ) -> Result<Option<NodeId>, RaftError> {
        let Ok(mut client) = self.0.connections.client(address, ChannelKind::Control) else {
            return Ok(None);
        };
        match with_timeout(JOIN_TIMEOUT, client.join(request)).await {
            Ok(joined) => match joined.answer {
                Some(proto::join_response::Answer::Joined(joined)) => Ok(Some(joined.node)),
                _ => Ok(None),
            },
            Err(status) => match status.code() {
                Code::InvalidArgument
                | Code::AlreadyExists
                | Code::PermissionDenied
                | Code::FailedPrecondition => Err(RaftError::Rejected(format!(
                    "the cluster rejected this controller: {}",
                    status.message()
                ))),
                _ => {
                    tracing::info!(address, %status, "cannot join through this peer yet");
                    Ok(None)
                }
            },
        }
    }
}

/// Updates a watch, and notifies its receivers only if the value has changed.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

/// Sends `Hello` to all other configured peers and returns the responses that arrive in time.
pub(crate) async fn broadcast_hello(
    settings: &RaftSettings,
    directory: &DataDirectory,
    connections: &PeerConnections,
    timeout: Duration,
) -> Vec<proto::HelloResponse> {
    let others = settings.other_peers();
    let requests =
        others.map(|address| send_hello(settings, directory, connections, address, timeout));
    join_all(requests).await.into_iter().flatten().collect()
}

/// Sends `Hello` to one address.
pub(crate) async fn send_hello(
    settings: &RaftSettings,
    directory: &DataDirectory,
    connections: &PeerConnections,
    address: &str,
    timeout: Duration,
) -> Option<proto::HelloResponse> {
    let mut client = connections.client(address, ChannelKind::Control).ok()?;
    let request = proto::HelloRequest {
        cluster_id: settings.cluster.clone(),
        name: settings.name.clone(),
        directory: directory.id().to_string(),
        peer_address: settings.advertise.peers.clone(),
        expect: settings.bootstrap_expect,
    };
    match with_timeout(timeout, client.hello(request)).await {
        Ok(response) => Some(response),
        Err(status) => {
            tracing::debug!(address, %status, "a peer did not respond to discovery");
            None
        }
    }
}

/// Waits until the metrics differ from `known` in more than the last contact with the leader, which
/// every append changes. Returns false if Raft has exited.
async fn role_change(
    metrics: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    known: &mut Option<RaftServerMetrics<Types>>,
) -> bool {
    while metrics.changed().await.is_ok() {
        let mut current = metrics.borrow_watched().clone();
        current.last_leader_contact = None;
        if known.replace(current) != *known {
            return true;
        }
    }
    false
}
