//! xDS clients of all controllers, for the admin API.

use controller_model::Name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use xds_api::enrolment::STEP_LABEL;

use futures_util::future::{BoxFuture, join};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Status, async_trait};
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{
    AwaitLiveResponse, LoadsRequest, LoadsResponse, MemoryStatus, Preview, ProxiesResponse, Proxy,
    RosterRequest,
};

use super::{
    ClientsBackend, LocalClients, NamespaceFilter, convergence, loads, peer_queries, preview,
};
use controller_core::identity::{TrustProgress, now};
use controller_k8s::AckSource;
use controller_model::{Command, State};
use controller_raft::{Raft, StateRead};
use controller_xds::{ConvergedStreams, NodeFilter, ResourceHashes};

/// How long the xDS server may take to catch up with a state. It publishes every 10 ms.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The poll interval while it catches up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// The poll interval over the clients of all controllers.
const CONVERGENCE_INTERVAL: Duration = Duration::from_millis(100);

/// The xDS clients of this controller and of its peers.
#[derive(Debug)]
pub(crate) struct ClusterClients {
    pub local: LocalClients,
    pub raft: Raft,
    pub memory: watch::Receiver<MemoryStatus>,
    /// This controller's name.
    pub controller: String,
}

/// The xDS streams of all controllers.
#[derive(Default)]
struct ClusterStreams {
    /// Sorted by node.
    proxies: Vec<Proxy>,
    /// The local streams that were omitted from `proxies`.
    converged: ConvergedStreams,
    /// Controllers that did not respond.
    unreachable: Vec<String>,
}

impl ClusterStreams {
    /// Omits the streams that agents have opened for their copies, so that a stopped Envoy or gRPC
    /// app does not look connected.
    fn without_stand_ins(mut self) -> Self {
        self.proxies.retain(|proxy| !proxy.is_stand_in);
        self
    }
}

impl From<ClusterStreams> for ProxiesResponse {
    fn from(streams: ClusterStreams) -> Self {
        Self {
            state: None,
            proxies: streams.proxies,
            silent_controllers: streams.unreachable,
        }
    }
}

impl ClusterClients {
    async fn all(&self) -> ClusterStreams {
        self.query(&RosterRequest::default()).await
    }

    /// Returns all streams, but may describe only those that have not ACKed a mesh index.
    async fn split_at(&self, index: u64) -> ClusterStreams {
        let (local, converged) = self.local.xds.lagging_proxies(index);
        let streams = self.with_peers(local, &RosterRequest::default()).await;
        ClusterStreams {
            converged,
            ..streams
        }
    }

    /// Lists the clients that should be connected, and the connected ones, except for those that
    /// have ACKed a mesh index.
    async fn list(&self, acked: Option<u64>) -> ProxiesResponse {
        let state = self.raft.state().borrow().clone();
        let streams = match acked {
            Some(index) => self.split_at(index).await,
            None => self.all().await.without_stand_ins(),
        };
        let mut proxies = streams.proxies;
        let connected = convergence::clients(&proxies).chain(streams.converged.clients());
        let mut absent = convergence::disconnected(state.mesh(), connected);
        if acked.is_none() {
            absent.extend(convergence::silent(state.mesh()));
        }
        proxies.retain(|proxy| !acked.is_some_and(|index| proxy.has_acked(index)));
        let expiries = certificate_expiries(&state, &absent);
        for proxy in &mut absent {
            let expiry = expiries.get(proxy.node.as_str()).copied();
            proxy.certificate_not_after = expiry.unwrap_or_default();
        }
        proxies.extend(absent);
        for proxy in &mut proxies {
            let name = proxy
                .node
                .split_once('/')
                .map(|(namespace, name)| Name::new(namespace, name));
            let pod = name.and_then(|name| state.mesh().instance(&name));
            proxy.is_node_proxy = pod.is_some_and(|pod| pod.labels.contains_key(STEP_LABEL));
        }
        proxies.sort_by(|a, b| a.node.cmp(&b.node));
        let age = self.raft.staleness();
        ProxiesResponse {
            state: Some(StateRead { state, age }.to_proto(&self.controller)),
            proxies,
            silent_controllers: streams.unreachable,
        }
    }

    async fn limited(&self) -> ClusterStreams {
        let request = RosterRequest {
            limited_only: true,
            ..RosterRequest::default()
        };
        self.query(&request).await.without_stand_ins()
    }

    async fn streams_of(&self, workloads: &BTreeSet<Name>) -> ClusterStreams {
        // A request without nodes would list all streams.
        if workloads.is_empty() {
            return ClusterStreams::default();
        }
        self.query(&RosterRequest {
            nodes: workloads.iter().map(Name::to_string).collect(),
            ..RosterRequest::default()
        })
        .await
    }

    /// Returns those of some nodes that certainly lack the endpoints of some Services, or `None` if
    /// a controller does not respond.
    pub(super) async fn unsubscribed(
        &self,
        nodes: Vec<String>,
        services: &[Name],
    ) -> Option<BTreeSet<String>> {
        if nodes.is_empty() || services.is_empty() {
            return Some(BTreeSet::new());
        }
        let request = RosterRequest {
            nodes,
            services: services.iter().map(Name::to_string).collect(),
            ..RosterRequest::default()
        };
        let mut reports = peer_queries::subscribers(&self.raft, &request).await?;
        reports.push(self.local.subscribers(&request));
        Some(convergence::unsubscribed(&reports))
    }

    /// Returns whether no controller has free capacity, so that running proxies may lack a stream.
    async fn are_overloaded(&self) -> bool {
        self.local.xds.limits_streams() && peer_queries::stream_counts(&self.raft).await.is_empty()
    }

    async fn query(&self, request: &RosterRequest) -> ClusterStreams {
        self.with_peers(self.local.proxies(request), request).await
    }

    /// Adds the requested clients of the other controllers to the local ones.
    async fn with_peers(&self, local: Vec<Proxy>, request: &RosterRequest) -> ClusterStreams {
        let mut streams = ClusterStreams {
            proxies: local,
            ..ClusterStreams::default()
        };
        for (controller, response) in peer_queries::proxies(&self.raft, request).await {
            match response {
                Ok(proxies) => streams.proxies.extend(proxies),
                Err(_) => streams.unreachable.push(controller),
            }
        }
        streams
            .proxies
            .sort_by(|a, b| (&a.node, a.connected_at).cmp(&(&b.node, b.connected_at)));
        streams
    }
}

/// Returns the latest recorded certificate expiry of each workload, in Unix seconds.
fn certificate_expiries(state: &State, proxies: &[Proxy]) -> BTreeMap<String, i64> {
    let nodes: BTreeSet<&str> = proxies.iter().map(|proxy| proxy.node.as_str()).collect();
    let mut expiries = BTreeMap::new();
    if nodes.is_empty() {
        return expiries;
    }
    for record in state.issuance().records_from(0) {
        if nodes.contains(record.workload.as_str()) && !record.is_for_application() {
            let expiry = expiries.entry(record.workload.clone()).or_insert(0);
            *expiry = record.not_after.max(*expiry);
        }
    }
    expiries
}

impl AckSource for ClusterClients {
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        Box::pin(async {
            let mut proxies = self.all().await.proxies;
            let state = self.raft.state().borrow().clone();
            let connected = convergence::clients(&proxies);
            proxies.extend(convergence::disconnected(state.mesh(), connected));
            proxies
        })
    }

    fn proxies_of(&self, workloads: BTreeSet<Name>) -> BoxFuture<'_, Vec<Proxy>> {
        ClientsBackend::proxies_of(self, workloads)
    }

    fn limited_proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        Box::pin(async { self.limited().await.proxies })
    }

    fn may_reject_proxies(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.are_overloaded())
    }
}

impl TrustProgress for ClusterClients {
    fn lagging(&self) -> BoxFuture<'_, u32> {
        Box::pin(async { self.trust_progress(Box::new(|_| true)).await.behind })
    }
}

#[async_trait]
impl ClientsBackend for ClusterClients {
    async fn proxies(&self) -> Result<ProxiesResponse, Status> {
        Ok(self.list(None).await)
    }

    async fn lagging_proxies(&self, index: u64) -> Result<ProxiesResponse, Status> {
        Ok(self.list(Some(index)).await)
    }

    async fn proxies_of(&self, workloads: BTreeSet<Name>) -> Vec<Proxy> {
        let mut proxies = self.streams_of(&workloads).await.proxies;
        let state = self.raft.state().borrow().clone();
        let instances = workloads
            .iter()
            .filter_map(|name| state.mesh().instance(name));
        proxies.extend(convergence::disconnected_among(
            state.mesh(),
            instances,
            convergence::clients(&proxies),
        ));
        proxies
    }

    async fn limited_proxies(&self) -> ProxiesResponse {
        self.limited().await.into()
    }

    async fn limited_proxies_of(&self, workloads: BTreeSet<Name>) -> ProxiesResponse {
        self.streams_of(&workloads).await.without_stand_ins().into()
    }

    async fn may_reject_proxies(&self) -> bool {
        self.are_overloaded().await
    }

    async fn await_live(
        &self,
        index: u64,
        timeout: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status> {
        let deadline = Instant::now() + timeout;
        loop {
            let are_overloaded = self.are_overloaded().await;
            let streams = if are_overloaded {
                self.all().await
            } else {
                self.split_at(index).await
            };
            let state = self.raft.state().borrow().clone();
            let mut response = if are_overloaded {
                convergence::evaluate_overloaded(&state, streams.proxies, index, &visible, now())
            } else {
                let converged = &streams.converged;
                convergence::evaluate(state.mesh(), streams.proxies, converged, index, &visible)
            };
            response.silent_controllers = streams.unreachable;
            let rejected = convergence::is_rejected(&response, index);
            if response.behind == 0 || rejected || Instant::now() >= deadline {
                return Ok(response);
            }
            tokio::time::sleep(CONVERGENCE_INTERVAL).await;
        }
    }

    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse {
        let streams = self.all().await;
        let state = self.raft.state().borrow().clone();
        let mut response = convergence::evaluate_trust(&state, streams.proxies, &visible, now());
        response.silent_controllers = streams.unreachable;
        response
    }

    async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status> {
        let (local, others) = join(
            self.local.xds.preview(command.clone(), index),
            peer_queries::previews(&self.raft, &command, index),
        )
        .await;
        let mut merged = preview::MergedPreview::new(local?);
        for (controller, response) in others {
            match response {
                Ok(preview) => merged.add(preview),
                Err(status) => merged.add_unreachable(controller, &status),
            }
        }
        Ok(merged.finish())
    }

    async fn client_status(
        &self,
        filter: NodeFilter,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status> {
        self.local.xds.client_status(filter, contents).await
    }

    async fn loads(
        &self,
        request: LoadsRequest,
        visible: NamespaceFilter,
    ) -> Result<LoadsResponse, Status> {
        let mut merged = loads::MergedLoads::new(self.local.loads.query(&request)?);
        let (others, streams) = join(peer_queries::loads(&self.raft, &request), self.all()).await;
        for (controller, response) in others {
            match response {
                Ok(loads) => merged.add(loads),
                Err(status) => merged.add_unreachable(controller, &status),
            }
        }
        merged.add_connected(&request, streams.proxies);
        // Otherwise a filter would confirm the names of hidden clients.
        if !request.client.is_empty() || !request.client_namespace.is_empty() {
            merged.retain_clients(&visible);
        }
        merged.finish(visible)
    }

    fn memory(&self) -> Option<MemoryStatus> {
        Some(*self.memory.borrow()).filter(|it| it.used_bytes > 0)
    }

    fn streams(&self) -> u32 {
        u32::try_from(self.local.xds.streams()).unwrap_or(u32::MAX)
    }

    /// Returns nothing if the xDS server has moved past the state: other hashes would mislead.
    async fn resource_hashes(&self, state: &Arc<State>) -> BTreeMap<String, String> {
        let index = state.mesh().index();
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let xds = self.local.xds.clone();
            // This translates resources that no client has requested yet, which would block the
            // runtime.
            let found = tokio::task::spawn_blocking(move || xds.resource_hashes(index)).await;
            match found {
                Ok(ResourceHashes::Ready(hashes)) => return hashes,
                Ok(ResourceHashes::Behind) if Instant::now() < deadline => {}
                Ok(ResourceHashes::Behind | ResourceHashes::Ahead) | Err(_) => {
                    return BTreeMap::new();
                }
            }
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    }
}
