//! CSDS: what each client was sent, and what it said to it. The names are the standard's, so that its tools can read it.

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

use super::backends::Clients;
use super::node_matcher::NodeChoice;
use super::{Author, Callers, backends, permissions};
use crate::supervise::Stage;
use crate::tls::Caller;

/// The largest request: node matchers that a person or a tool has written.
const MAX_REQUEST: usize = 64 << 10;
/// How many streams did not say anything, in the head of an answer that came all the same.
const SILENT: &str = "maille-silent-streams";

/// Answers `envoy.service.status.v3.ClientStatusDiscoveryService` for the clients that have a stream at this controller.
#[derive(Debug, Clone)]
pub struct ClientStatusService {
    clients: Arc<dyn Clients>,
    callers: Callers,
    stopping: CancellationToken,
}

impl ClientStatusService {
    /// The tonic service. `tls::Caller` must stand in each request's extensions.
    pub fn server(
        stage: &Stage,
        callers: Callers,
        clients: Arc<dyn Clients>,
    ) -> ClientStatusDiscoveryServiceServer<Self> {
        let service = Self {
            clients,
            callers,
            stopping: stage.stopping(),
        };
        ClientStatusDiscoveryServiceServer::new(service).max_decoding_message_size(MAX_REQUEST)
    }

    async fn answer(
        &self,
        author: Author,
        request: ClientStatusRequest,
    ) -> Result<(ClientStatusResponse, u32), Status> {
        let author = author.seeing(permissions::SEE_PROXIES).await?;
        let choice = NodeChoice::of(&request.node_matchers)?;
        let chosen: backends::Choice =
            Box::new(move |node| author.sees_node(node) && choice.takes(node));
        let contents = !request.exclude_resource_contents;
        let (config, silent) = self.clients.client_status(chosen, contents).await?;
        Ok((ClientStatusResponse { config }, silent))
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
        self.callers.author(&request)?;
        let caller = request.extensions().get::<Caller>().cloned();
        let service = self.clone();
        let answers = request.into_inner().then(move |request| {
            let service = service.clone();
            // It may have been revoked since the last.
            let author = service.callers.who(caller.as_ref());
            async move {
                let (answer, _) = service.answer(author?, request?).await?;
                Ok(answer)
            }
        });
        let answers = answers.take_until(self.stopping.clone().cancelled_owned());
        Ok(Response::new(answers.boxed()))
    }

    async fn fetch_client_status(
        &self,
        request: Request<ClientStatusRequest>,
    ) -> Result<Response<ClientStatusResponse>, Status> {
        let author = self.callers.author(&request)?;
        let (answer, silent) = self.answer(author, request.into_inner()).await?;
        let mut response = Response::new(answer);
        if silent > 0 {
            let metadata = response.metadata_mut();
            metadata.insert(SILENT, MetadataValue::from(silent));
        }
        Ok(response)
    }
}
