//! The `NodeDaemon` service: authenticates a daemon, and finds its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{Instrument, debug, error_span};
use xds_api::enrolment::DAEMON_NAME;
use xds_api::maille::v1::node_daemon_server::{NodeDaemon, NodeDaemonServer};
use xds_api::maille::v1::{NodeAssignment, NodeReport};

use super::peers::Acks;
use super::session::Session;
use controller_admission::Injector;
use controller_core::identity::{KeySealer, TokenReviewError, TokenReviewer};
use controller_core::security::tls::DrainHandle;
use controller_core::util::supervise::Stage;
use controller_k8s::{AckSource, K8sTokenReviewer, NamespaceCache, NodeApi};
use controller_model::State;

/// Any client can send a first report. It has at most an error for each of a node's pods.
const MAX_REPORT_BYTES: usize = 512 << 10;

/// What the service needs from the rest of the controller.
pub(crate) struct NodeBackends {
    /// The namespace of the DaemonSet.
    pub namespace: String,
    pub api: NodeApi,
    pub namespaces: NamespaceCache,
    pub network_policies: controller_k8s::NetworkPolicies,
    pub reviewer: K8sTokenReviewer,
    pub injector: Injector,
    pub sealer: KeySealer,
    pub states: watch::Receiver<Arc<State>>,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeService {
    stage: Stage,
    pub(super) backends: Arc<NodeBackends>,
    pub(super) acks: Arc<Acks>,
}

impl NodeService {
    pub(crate) fn server(
        stage: &Stage,
        backends: NodeBackends,
        proxies: Arc<dyn AckSource>,
    ) -> NodeDaemonServer<Self> {
        let service = Self {
            stage: stage.clone(),
            backends: Arc::new(backends),
            acks: Arc::new(Acks::new(proxies)),
        };
        NodeDaemonServer::new(service).max_decoding_message_size(MAX_REPORT_BYTES)
    }

    /// The node is that of the token's pod, so a daemon cannot choose it.
    async fn authenticate(&self, mut report: NodeReport) -> Result<Session, Status> {
        let backends = &self.backends;
        let reviewed = backends
            .reviewer
            .review(std::mem::take(&mut report.token))
            .await;
        let account = reviewed.map_err(|error| match error {
            TokenReviewError::Unavailable(_) => Status::unavailable(error.to_string()),
            _ => Status::unauthenticated(error.to_string()),
        })?;
        if (&account.namespace, &*account.name) != (&backends.namespace, DAEMON_NAME) {
            return Err(Status::permission_denied(format!(
                "the service account {}/{} is not the node daemon's, which is {}/{DAEMON_NAME}; \
                 check the value node.namespace of the chart maille",
                account.namespace, account.name, backends.namespace
            )));
        }
        let node = backends
            .api
            .node_of(&account)
            .await
            .map_err(Status::unavailable)?;
        Ok(Session {
            service: self.clone(),
            node: node
                .ok_or_else(|| Status::permission_denied("the token's pod is not on a node"))?,
            daemon: account.uid,
            report,
            pods: BTreeMap::new(),
            is_uninstalled: false,
        })
    }
}

#[tonic::async_trait]
impl NodeDaemon for NodeService {
    type PodsStream = ReceiverStream<Result<NodeAssignment, Status>>;

    async fn pods(
        &self,
        request: Request<Streaming<NodeReport>>,
    ) -> Result<Response<Self::PodsStream>, Status> {
        let connection = request.extensions().get::<DrainHandle>().cloned();
        let connection =
            connection.ok_or_else(|| Status::internal("the request has no connection"))?;
        let mut reports = request.into_inner();
        let session = self
            .authenticate(reports.message().await?.unwrap_or_default())
            .await?;
        connection.set_authenticated();
        let span = error_span!("node", name = session.node);
        let (sender, assignments) = mpsc::channel(1);
        let serving = async move {
            let result = tokio::select! {
                result = session.run(reports, &sender) => result,
                () = sender.closed() => Ok(()),
                () = connection.draining() => Ok(()),
            };
            if let Err(status) = result {
                debug!(%status, "the node daemon's stream has ended");
                sender.try_send(Err(status)).ok();
            }
            connection.start_drain();
        };
        self.stage.spawn("node daemon", serving.instrument(span));
        Ok(Response::new(ReceiverStream::new(assignments)))
    }
}
