//! CSDS: the config sent to each client and its ACK/NACK status, readable by standard xDS tools.

pub(super) mod node_matcher;

use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming, async_trait};
use xds_api::envoy::service::status::v3::client_status_discovery_service_server::{
    ClientStatusDiscoveryService, ClientStatusDiscoveryServiceServer,
};
use xds_api::envoy::service::status::v3::{ClientStatusRequest, ClientStatusResponse};

use super::client_status::node_matcher::NodeMatchers;
use super::{Authenticator, Principal, permissions};
use crate::fleet::ClientsBackend;
use controller_core::security::tls::Caller;
use controller_core::util::supervise::Stage;
use controller_xds::NodeFilter;

/// The request size limit. A request holds only node matchers.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// The header of a partial response that counts the streams that timed out.
const TIMED_OUT_HEADER: &str = "maille-silent-streams";

/// The `ClientStatusDiscoveryService` for the clients connected to this controller.
#[derive(Debug, Clone)]
pub(crate) struct ClientStatusService {
    clients: Arc<dyn ClientsBackend>,
    authenticator: Authenticator,
    stopping: CancellationToken,
}

impl ClientStatusService {
    /// Creates the tonic service. Each request's extensions must contain a `tls::Caller`.
    pub(crate) fn server(
        stage: &Stage,
        authenticator: Authenticator,
        clients: Arc<dyn ClientsBackend>,
    ) -> ClientStatusDiscoveryServiceServer<Self> {
        let service = Self {
            clients,
            authenticator,
            stopping: stage.stopping(),
        };
        ClientStatusDiscoveryServiceServer::new(service)
            .max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    async fn query(
        &self,
        principal: Principal,
        request: ClientStatusRequest,
    ) -> Result<(ClientStatusResponse, u32), Status> {
        let principal = principal.scoped_to(permissions::VIEW_PROXIES).await?;
        let matchers = NodeMatchers::compile(&request.node_matchers)?;
        let filter: NodeFilter =
            Box::new(move |node| principal.can_view_node(node) && matchers.matches(node));
        let contents = !request.exclude_resource_contents;
        let (config, timed_out) = self.clients.client_status(filter, contents).await?;
        Ok((ClientStatusResponse { config }, timed_out))
    }
}

#[async_trait]
impl ClientStatusDiscoveryService for ClientStatusService {
    type StreamClientStatusStream =
        Pin<Box<dyn Stream<Item = Result<ClientStatusResponse, Status>> + Send>>;

    async fn stream_client_status(
        &self,
        request: Request<Streaming<ClientStatusRequest>>,
    ) -> Result<Response<Self::StreamClientStatusStream>, Status> {
        self.authenticator.authenticate(&request)?;
        let caller = request.extensions().get::<Caller>().cloned();
        let service = self.clone();
        let responses = request.into_inner().then(move |request| {
            let service = service.clone();
            // The certificate may have been revoked since the previous request.
            let principal = service.authenticator.authenticate_caller(caller.as_ref());
            async move {
                let (status, _) = service.query(principal?, request?).await?;
                Ok(status)
            }
        });
        let responses = responses.take_until(self.stopping.clone().cancelled_owned());
        Ok(Response::new(responses.boxed()))
    }

    async fn fetch_client_status(
        &self,
        request: Request<ClientStatusRequest>,
    ) -> Result<Response<ClientStatusResponse>, Status> {
        let principal = self.authenticator.authenticate(&request)?;
        let (status, timed_out) = self.query(principal, request.into_inner()).await?;
        let mut response = Response::new(status);
        if timed_out > 0 {
            let metadata = response.metadata_mut();
            metadata.insert(TIMED_OUT_HEADER, MetadataValue::from(timed_out));
        }
        Ok(response)
    }
}
