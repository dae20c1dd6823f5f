//! xDS clients of all controllers, for the admin API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tonic::{Status, async_trait};
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{
    AwaitLiveResponse, LoadsRequest, LoadsResponse, Preview, ProxiesResponse, Proxy, ReadState,
};

use super::{convergence, loads, preview};
use crate::admin::{ClientsBackend, NamespaceFilter, NodeFilter};
use crate::consensus::{Consensus, PeerQueries};
use crate::identity::{TrustProgress, now};
use crate::k8s::AckSource;
use crate::model::{Command, State};
use crate::raft::Raft;
use crate::xds::{LoadReportService, ResourceHashes, XdsServer};

/// How long the xDS server may take to catch up with a state. It publishes every 10 ms.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The poll interval while it catches up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// The poll interval over the clients of all controllers.
const CONVERGENCE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct ClusterClients {
    xds: XdsServer,
    loads: LoadReportService,
    raft: Raft,
    consensus: Arc<dyn Consensus>,
    controller: String,
}

impl ClusterClients {
    pub(super) fn new(
        xds: XdsServer,
        loads: LoadReportService,
        raft: Raft,
        consensus: Arc<dyn Consensus>,
        controller: &str,
    ) -> Self {
        Self {
            xds,
            loads,
            raft,
            consensus,
            controller: controller.to_owned(),
        }
    }
}

/// The xDS streams of all controllers.
struct ClusterStreams {
    /// Sorted by node.
    proxies: Vec<Proxy>,
    /// Controllers that did not respond.
    unreachable: Vec<String>,
}

impl ClusterClients {
    async fn all(&self) -> ClusterStreams {
        let mut streams = ClusterStreams {
            proxies: self.xds.proxies(),
            unreachable: Vec::new(),
        };
        for (controller, response) in self.raft.proxies().await {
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
        if nodes.contains(record.workload.as_str()) {
            let expiry = expiries.entry(record.workload.clone()).or_insert(0);
            *expiry = record.not_after.max(*expiry);
        }
    }
    expiries
}

impl AckSource for ClusterClients {
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        Box::pin(async {
            let mut proxies = ClusterClients::all(self).await.proxies;
            let state = self.consensus.state().borrow().clone();
            proxies.extend(convergence::disconnected(state.mesh(), &proxies));
            proxies
        })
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
        let state = self.consensus.state().borrow().clone();
        let ClusterStreams {
            mut proxies,
            unreachable,
        } = self.all().await;
        let mut absent = convergence::disconnected(state.mesh(), &proxies);
        let expiries = certificate_expiries(&state, &absent);
        for proxy in &mut absent {
            let expiry = expiries.get(proxy.node.as_str()).copied();
            proxy.certificate_not_after = expiry.unwrap_or_default();
        }
        proxies.extend(absent);
        proxies.sort_by(|a, b| a.node.cmp(&b.node));
        let read = ReadState {
            index: state.mesh().index(),
            incarnation: state.mesh().incarnation(),
            age_millis: u64::try_from(self.raft.staleness().as_millis()).unwrap_or(u64::MAX),
            controller: self.controller.clone(),
        };
        Ok(ProxiesResponse {
            state: Some(read),
            proxies,
            silent_controllers: unreachable,
        })
    }

    async fn await_live(
        &self,
        index: u64,
        timeout: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status> {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let streams = self.all().await;
            let state = self.consensus.state().borrow().clone();
            let mut response =
                convergence::evaluate(state.mesh(), streams.proxies, index, &visible);
            response.silent_controllers = streams.unreachable;
            let rejected = convergence::is_rejected(&response, index);
            if response.behind == 0 || rejected || tokio::time::Instant::now() >= deadline {
                return Ok(response);
            }
            tokio::time::sleep(CONVERGENCE_INTERVAL).await;
        }
    }

    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse {
        let streams = self.all().await;
        let state = self.consensus.state().borrow().clone();
        let mut response = convergence::evaluate_trust(&state, streams.proxies, &visible, now());
        response.silent_controllers = streams.unreachable;
        response
    }

    async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status> {
        let (local, others) = futures_util::future::join(
            self.xds.preview(command.clone(), index),
            self.raft.preview(command, index),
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
        self.xds.client_status(filter, contents).await
    }

    async fn loads(
        &self,
        request: LoadsRequest,
        visible: NamespaceFilter,
    ) -> Result<LoadsResponse, Status> {
        let mut merged = loads::MergedLoads::new(self.loads.query(&request)?);
        let (others, streams) =
            futures_util::future::join(PeerQueries::loads(&self.raft, request.clone()), self.all())
                .await;
        for (controller, response) in others {
            match response {
                Ok(loads) => merged.add(loads),
                Err(status) => merged.add_unreachable(controller, &status),
            }
        }
        merged.add_connected(&request, streams.proxies);
        merged.finish(visible)
    }

    fn streams(&self) -> u32 {
        u32::try_from(self.xds.streams()).unwrap_or(u32::MAX)
    }

    /// Returns nothing if the xDS server has moved past the state: other hashes would mislead.
    async fn resource_hashes(&self, state: &Arc<State>) -> BTreeMap<String, String> {
        let (index, deadline) = (
            state.mesh().index(),
            tokio::time::Instant::now() + CATCH_UP_TIMEOUT,
        );
        loop {
            let xds = self.xds.clone();
            // This translates resources that no client has requested yet, which would block the
            // runtime.
            let found = tokio::task::spawn_blocking(move || xds.resource_hashes(index)).await;
            match found {
                Ok(ResourceHashes::Ready(hashes)) => return hashes,
                Ok(ResourceHashes::Behind) if tokio::time::Instant::now() < deadline => {}
                Ok(ResourceHashes::Behind | ResourceHashes::Ahead) | Err(_) => {
                    return BTreeMap::new();
                }
            }
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    }
}
