//! The agent's SDS server. It serves the single secret `secret`, by delta or state-of-the-world
//! xDS, and pushes it at every certificate renewal.

use super::certificate::{self, SECRET_NAME};
use super::sotw;
use futures_util::stream::unfold;
use proxy_control::identity::Credentials;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};
use xds_api::delta::{self, View};
use xds_api::envoy::service::discovery::v3 as discovery;
use xds_api::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
};
use xds_api::envoy::service::secret::v3::secret_discovery_service_server::SecretDiscoveryService;
use xds_api::google::protobuf::Any;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

type Responses<T> = std::pin::Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The SDS service. Streams that open before a certificate exists wait for it.
#[derive(Debug, Clone)]
pub(super) struct SdsService {
    pub(super) credentials: watch::Receiver<Option<Arc<Credentials>>>,
}

impl SdsService {
    fn serve<C: SdsProtocol + Unpin>(
        &self,
        requests: Streaming<C::Request>,
        state: C,
    ) -> Responses<C::Response> {
        let mut stream = SdsStream {
            requests,
            state,
            credentials: self.credentials.clone(),
            secret: None,
            closed: false,
        };
        stream.refresh();
        Box::pin(unfold(stream, |mut stream| async move {
            let response = stream.next().await?;
            Some((response, stream))
        }))
    }
}

#[tonic::async_trait]
impl SecretDiscoveryService for SdsService {
    type DeltaSecretsStream = Responses<DeltaDiscoveryResponse>;
    type StreamSecretsStream = Responses<DiscoveryResponse>;

    async fn delta_secrets(
        &self,
        request: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaSecretsStream>, Status> {
        let state = delta::Server::new();
        Ok(Response::new(self.serve(request.into_inner(), state)))
    }

    async fn stream_secrets(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamSecretsStream>, Status> {
        let state = sotw::SotwStream::default();
        Ok(Response::new(self.serve(request.into_inner(), state)))
    }
}

/// The protocol state of an SDS stream: delta or state of the world.
trait SdsProtocol: Send + 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;
    fn on_request(&mut self, request: Self::Request) -> Result<(), delta::RequestError>;
    fn changed(&mut self);
    fn next_response(&mut self, secret: Option<&Arc<Resource>>) -> Option<Self::Response>;
}

impl SdsProtocol for delta::Server {
    type Request = DeltaDiscoveryRequest;
    type Response = DeltaDiscoveryResponse;

    fn on_request(
        &mut self,
        mut request: DeltaDiscoveryRequest,
    ) -> Result<(), delta::RequestError> {
        if request.type_url.is_empty() {
            // The type URL is optional on a single-type stream.
            request.type_url = TypeUrl::Secret.to_string();
        }
        self.request(request).map(drop)
    }

    fn changed(&mut self) {
        delta::Server::changed(self, TypeUrl::Secret, &SECRET_NAME.into());
    }

    fn next_response(&mut self, secret: Option<&Arc<Resource>>) -> Option<DeltaDiscoveryResponse> {
        let version = secret.map(|secret| secret.version().to_string());
        let response = self.next(&SecretView(secret))?;
        Some(to_delta_response(response, version.unwrap_or_default()))
    }
}

impl SdsProtocol for sotw::SotwStream {
    type Request = DiscoveryRequest;
    type Response = DiscoveryResponse;

    fn on_request(&mut self, request: DiscoveryRequest) -> Result<(), delta::RequestError> {
        self.request(&request);
        Ok(())
    }

    fn changed(&mut self) {}

    fn next_response(&mut self, secret: Option<&Arc<Resource>>) -> Option<DiscoveryResponse> {
        self.next(secret)
    }
}

/// One SDS stream.
struct SdsStream<C: SdsProtocol> {
    requests: Streaming<C::Request>,
    state: C,
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    secret: Option<Arc<Resource>>,
    closed: bool,
}

impl<C: SdsProtocol + Unpin> SdsStream<C> {
    /// Loads the current certificate. An expired one stays until it is replaced, as Envoy would
    /// keep it anyway.
    fn refresh(&mut self) {
        let current = self.credentials.borrow_and_update().clone();
        if let Some(current) = current {
            self.secret = Some(Arc::new(certificate::resource(&current)));
        }
    }

    async fn next(&mut self) -> Option<Result<C::Response, Status>> {
        while !self.closed {
            if let Some(response) = self.state.next_response(self.secret.as_ref()) {
                return Some(Ok(response));
            }
            tokio::select! {
                // A client that disconnects, for any reason, needs no response.
                request = self.requests.message() => if let Err(error) = self.state.on_request(request.ok()??) {
                    self.closed = true;
                    return Some(Err(Status::invalid_argument(error.to_string())));
                },
                changed = self.credentials.changed() => {
                    changed.ok()?;
                    self.refresh();
                    self.state.changed();
                }
            }
        }
        None
    }
}

/// The resource view that contains only the workload's certificate.
struct SecretView<'a>(Option<&'a Arc<Resource>>);

impl View for SecretView<'_> {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        let is_match = kind == TypeUrl::Secret && name == SECRET_NAME;
        self.0.filter(|_| is_match).cloned()
    }

    fn covers(&self, _: TypeUrl, _: &str, _: bool) -> bool {
        false
    }

    /// The key is sent only on an explicit subscription.
    fn wildcard(&self, _: TypeUrl) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Do not respond before a certificate exists, or the secret would be reported as removed.
    fn ready(&self, kind: TypeUrl) -> bool {
        kind == TypeUrl::Secret && self.0.is_some()
    }
}

fn to_delta_response(response: delta::Response, version: String) -> DeltaDiscoveryResponse {
    let type_url = response.kind.to_string();
    let resource = |item: &Arc<Resource>| discovery::Resource {
        name: item.name().to_string(),
        version: item.version().to_string(),
        resource: Some(Any {
            type_url: type_url.clone(),
            value: item.body().clone(),
        }),
        ..discovery::Resource::default()
    };
    let removed = response.removed.iter();
    DeltaDiscoveryResponse {
        system_version_info: version,
        nonce: response.nonce.to_string(),
        resources: response.resources.iter().map(resource).collect(),
        removed_resources: removed.map(ToString::to_string).collect(),
        type_url,
        ..DeltaDiscoveryResponse::default()
    }
}
