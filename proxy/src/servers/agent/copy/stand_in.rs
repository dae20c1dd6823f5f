//! An ADS stream that the agent opens in its client's name, for the resources that the client no
//! longer subscribes to.
//!
//! It acknowledges a change once the copy has it, or has been discarded. `maille apply --wait`
//! therefore neither waits for a stopped process, nor leaves that one an outdated copy.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use proxy_control::controllers::{Controllers, connect};
use proxy_control::health::is_listening;
use proxy_control::identity::{Credentials, Identity};
use proxy_control::registration::RegistrationState;
use proxy_core::config::{AgentKind, HostPort};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tracing::{debug, info};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::envoy::service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use xds_api::mesh_version::STALE_HEADER;
use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NodeInfo, STAND_IN_HEADER};
use xds_api::type_url::TypeUrl;

use super::messages::{MAX_MESSAGE_BYTES, Update};
use super::shared::SharedCopy;
use super::store::{ConfigCopy, OrphanUpdate, ResourceKey, may_hold_policies};
use crate::xds::WorkloadInfo;

/// How often the need for the stream is checked, and a failed one is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A controller without a quorum needs several seconds to say so.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that maintains the stream.
#[derive(Debug)]
pub(crate) struct StandIn {
    pub copy: SharedCopy,
    pub kind: AgentKind,
    pub workload: WorkloadInfo,
    /// The addresses at which the Envoy or the gRPC app listens while it runs.
    pub listeners: Vec<SocketAddr>,
    pub controllers: Controllers,
    pub identity: Identity,
    pub registration: watch::Receiver<RegistrationState>,
}

/// What the stream subscribes to.
#[derive(Debug, PartialEq, Eq)]
struct Subscriptions {
    orphans: Vec<ResourceKey>,
    is_client_stopped: bool,
}

impl StandIn {
    /// Runs for the life of the agent. `is_connected` says whether a client has a connection to it.
    pub(in crate::servers::agent) async fn run(self, is_connected: impl Fn() -> bool) {
        let mut registration = self.registration.clone();
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(subscriptions) = self.needed(&is_connected).await else {
                continue;
            };
            tokio::select! {
                biased;
                // A controller would report the resources of an unregistered workload as removed.
                _ = registration.wait_for(|it| *it != RegistrationState::Registered) => {}
                () = self.until_outdated(&subscriptions, &is_connected) => {}
                () = self.subscribe(&subscriptions) => {}
            }
        }
    }

    /// Returns `None` if there is nothing to follow, or if a running client has no stream. That one
    /// lags, and must be seen to.
    async fn needed(&self, is_connected: &impl Fn() -> bool) -> Option<Subscriptions> {
        let is_client_stopped = !self.copy.read(ConfigCopy::has_streams);
        if is_client_stopped && (is_connected() || is_listening(&self.listeners).await) {
            return None;
        }
        let orphans: Vec<ResourceKey> = self
            .copy
            .read(|copy| copy.orphans().map(|(key, _)| key.clone()).collect());
        let is_awaited = is_client_stopped && !self.listeners.is_empty();
        (is_awaited || !orphans.is_empty()).then_some(Subscriptions {
            orphans,
            is_client_stopped,
        })
    }

    async fn until_outdated(&self, current: &Subscriptions, is_connected: &impl Fn() -> bool) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.needed(is_connected).await.as_ref() != Some(current) {
                return;
            }
        }
    }

    /// Tries each controller. Returns when the orphans are discarded, or all have failed.
    async fn subscribe(&self, subscriptions: &Subscriptions) {
        for controller in self.controllers.shuffled().await {
            let Some(credentials) = self.identity.current() else {
                return;
            };
            match self.stream(&controller, &credentials, subscriptions).await {
                Ok(()) => return,
                Err(error) => {
                    debug!(%controller, "cannot keep the copy of the config current: {error:#}");
                }
            }
        }
    }

    async fn stream(
        &self,
        controller: &HostPort,
        credentials: &Credentials,
        subscriptions: &Subscriptions,
    ) -> anyhow::Result<()> {
        let channel = connect(controller, credentials.controller_tls()).await?;
        // It holds one request of each type, or one ACK for each response.
        let (requests, outgoing) = mpsc::unbounded_channel();
        let mut node = Some(self.node(credentials));
        for mut request in self.first_requests(subscriptions) {
            request.node = node.take();
            requests.send(request)?;
        }
        let mut request = tonic::Request::new(UnboundedReceiverStream::new(outgoing));
        let marker = MetadataValue::from_static("true");
        request.metadata_mut().insert(STAND_IN_HEADER, marker);
        let mut client = AggregatedDiscoveryServiceClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let opened = timeout(OPEN_TIMEOUT, client.delta_aggregated_resources(request)).await??;
        if opened.metadata().contains_key(STALE_HEADER) {
            bail!("the controller has no quorum");
        }

        let mut responses = opened.into_inner();
        loop {
            let response = responses
                .message()
                .await?
                .context("the stream was closed")?;
            let update = Update::from_delta(response).context("invalid response")?;
            let ack = DeltaDiscoveryRequest {
                type_url: update.kind.to_string(),
                response_nonce: update.nonce.clone(),
                ..DeltaDiscoveryRequest::default()
            };
            let is_policy = may_hold_policies(update.kind);
            let outcome = self
                .copy
                .update(|copy| copy.update_orphans(update, self.kind));
            if is_policy || outcome == OrphanUpdate::Discarded {
                self.copy.flush().await;
            }
            if outcome == OrphanUpdate::Discarded {
                info!("the config has changed, and no client follows it; discarded its copy");
                return Ok(());
            }
            requests.send(ack)?;
        }
    }

    fn node(&self, credentials: &Credentials) -> Node {
        self.copy.read(|copy| copy.node.clone()).unwrap_or_else(|| {
            let agent = match self.kind {
                AgentKind::Envoy => ENVOY_AGENT,
                AgentKind::Grpc => GRPC_AGENTS,
            };
            let claim = NodeInfo {
                agent: agent.to_owned(),
                ..self.workload.claim(credentials)
            };
            claim.to_node()
        })
    }

    fn first_requests(&self, subscriptions: &Subscriptions) -> Vec<DeltaDiscoveryRequest> {
        let mut requests = Vec::new();
        for kind in TypeUrl::ALL {
            let mut request = DeltaDiscoveryRequest {
                type_url: kind.to_string(),
                ..DeltaDiscoveryRequest::default()
            };
            for key in subscriptions.orphans.iter().filter(|(it, _)| *it == kind) {
                let version = self
                    .copy
                    .read(|copy| Some(copy.resources.get(key)?.version()));
                let entry = version.map(|version| (key.1.to_string(), version.to_string()));
                request.initial_resource_versions.extend(entry);
                request.resource_names_subscribe.push(key.1.to_string());
            }
            let has_names = !request.resource_names_subscribe.is_empty();
            // Envoy would get every new listener and cluster.
            if has_names
                && self.kind == AgentKind::Envoy
                && subscriptions.is_client_stopped
                && matches!(kind, TypeUrl::Listener | TypeUrl::Cluster)
            {
                request.resource_names_subscribe = vec!["*".to_owned()];
            }
            // A stream needs one request, and for this type an empty one subscribes to nothing.
            if has_names || kind == TypeUrl::Endpoints {
                requests.push(request);
            }
        }
        requests
    }
}
