//! Serves the copy during an outage, to a client that has no configuration.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use prost::Message;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;
use tracing::info;
use xds_api::envoy::service::discovery::v3::{
    self as discovery, DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryResponse,
};
use xds_api::google::protobuf::Any;
use xds_api::resource::Resource;
use xds_api::server::{self, Server, View, XdsVariant};
use xds_api::type_url::TypeUrl;

use super::messages::{self, ClientRequest, RequestBody};
use super::shared::SharedCopy;
use super::store::Resources;
use crate::xds::XdsStatus;

/// An outage is a time this long without a controller. A failover to another one is shorter.
const OUTAGE_AFTER: Duration = Duration::from_secs(1);

/// Decides which streams get the copy.
#[derive(Debug, Clone)]
pub(in crate::servers::agent) struct Offline {
    pub(in crate::servers::agent) copy: SharedCopy,
    /// The status of the agent's own xDS stream.
    pub(in crate::servers::agent) status: watch::Receiver<XdsStatus>,
}

/// A stream whose first request has been examined.
pub(in crate::servers::agent) struct OfflineCall {
    /// Still has that request.
    pub(in crate::servers::agent) body: RequestBody,
    pub(in crate::servers::agent) is_answerable: bool,
}

impl Offline {
    /// Finds out whether the copy could answer a stream.
    pub(in crate::servers::agent) async fn examine(
        &self,
        variant: XdsVariant,
        body: RequestBody,
    ) -> OfflineCall {
        if self.copy.read(|copy| copy.resources.is_empty()) {
            return OfflineCall {
                body,
                is_answerable: false,
            };
        }
        let mut requests = messages::split(body);
        let first = requests.next().await;
        let decoded = first.iter().flatten().next();
        let decoded = decoded.and_then(|message| ClientRequest::decode(variant, message));
        OfflineCall {
            body: messages::join(stream::iter(first).chain(requests)),
            is_answerable: decoded.is_some_and(|it| self.copy.read(|copy| copy.can_answer(&it))),
        }
    }

    /// Returns whether the controllers are unreachable, after a short wait for them.
    pub(in crate::servers::agent) async fn is_outage(&self) -> bool {
        timeout(OUTAGE_AFTER, self.reachable()).await.is_err()
    }

    /// Completes when an outage has begun.
    pub(in crate::servers::agent) async fn outage(&self) {
        let mut status = self.status.clone();
        while !self.is_outage().await {
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn reachable(&self) {
        let is_current = |it: &XdsStatus| it.controller.is_some() && it.cut_off.is_none();
        drop(self.status.clone().wait_for(is_current).await);
    }

    /// Answers a stream from the copy, and ends it when a controller is reachable again.
    pub(in crate::servers::agent) async fn serve(
        &self,
        variant: XdsVariant,
        request: http::Request<RequestBody>,
    ) -> http::Response<Body> {
        info!("no controller is reachable; serving the copy of the relayed config");
        match variant {
            XdsVariant::Delta => {
                let respond = |requests| {
                    self.responses(Server::new(), requests, |_, it| it)
                        .map_ok(to_delta)
                };
                serve_rpc(request, respond).await
            }
            XdsVariant::StateOfTheWorld => {
                let respond = |requests| {
                    let server = Server::state_of_the_world().without_legacy_wildcard();
                    self.responses(server, requests, Server::to_delta)
                        .map_ok(to_sotw)
                };
                serve_rpc(request, respond).await
            }
        }
    }

    /// Returns the responses to a stream of requests. `to_delta` converts one of those.
    fn responses<R: Send + 'static>(
        &self,
        mut server: Server,
        requests: Streaming<R>,
        to_delta: fn(&Server, R) -> DeltaDiscoveryRequest,
    ) -> BoxStream<'static, Result<server::Response, Status>> {
        let view = CopyView(self.copy.read(|copy| copy.resources.clone()));
        let batches = requests.map(move |request| {
            let request = to_delta(&server, request?);
            let handled = server.request(request);
            handled.map_err(|error| Status::invalid_argument(error.to_string()))?;
            let responses = Vec::from_iter(std::iter::from_fn(|| server.next(&view)));
            Ok::<_, Status>(stream::iter(responses).map(Ok))
        });
        let offline = self.clone();
        let end = Status::unavailable("a controller is reachable again; reconnect");
        let responses = batches.try_flatten();
        let responses = responses.take_until(async move { offline.reachable().await });
        responses.chain(stream::iter([Err(end)])).boxed()
    }
}

/// Serves one bidirectional RPC.
async fn serve_rpc<In, Out, Responses>(
    request: http::Request<RequestBody>,
    respond: impl Fn(Streaming<In>) -> Responses + Send,
) -> http::Response<Body>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    Responses: Stream<Item = Result<Out, Status>> + Send + 'static,
{
    let service = service_fn(move |request: Request<Streaming<In>>| {
        ready(Ok(Response::new(respond(request.into_inner()))))
    });
    let mut grpc = Grpc::new(ProstCodec::<Out, In>::default())
        .max_decoding_message_size(messages::MAX_MESSAGE_BYTES);
    grpc.streaming(service, request).await
}

fn to_sotw(response: server::Response) -> DiscoveryResponse {
    let resources = response.resources.iter();
    DiscoveryResponse {
        version_info: response
            .version
            .map(|it| it.to_string())
            .unwrap_or_default(),
        resources: resources.map(|it| pack(response.kind, it)).collect(),
        type_url: response.kind.to_string(),
        nonce: response.nonce.to_string(),
        ..DiscoveryResponse::default()
    }
}

fn to_delta(response: server::Response) -> DeltaDiscoveryResponse {
    let resources = response
        .resources
        .iter()
        .map(|resource| discovery::Resource {
            name: resource.name().to_string(),
            version: resource.version().to_string(),
            resource: Some(pack(response.kind, resource)),
            ..discovery::Resource::default()
        });
    DeltaDiscoveryResponse {
        resources: resources.collect(),
        removed_resources: response.removed.iter().map(ToString::to_string).collect(),
        type_url: response.kind.to_string(),
        nonce: response.nonce.to_string(),
        ..DeltaDiscoveryResponse::default()
    }
}

fn pack(kind: TypeUrl, resource: &Resource) -> Any {
    Any {
        type_url: kind.to_string(),
        value: resource.body().clone(),
    }
}

struct CopyView(Resources);

impl View for CopyView {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        self.0.get(&(kind, name.into())).cloned()
    }

    fn covers(&self, kind: TypeUrl, _name: &str, wildcard: bool) -> bool {
        wildcard && matches!(kind, TypeUrl::Listener | TypeUrl::Cluster)
    }

    fn wildcard(&self, kind: TypeUrl) -> Vec<Arc<str>> {
        let covered = self
            .0
            .keys()
            .filter(|(it, name)| *it == kind && self.covers(kind, name, true));
        covered.map(|(_, name)| Arc::clone(name)).collect()
    }

    fn ready(&self, _kind: TypeUrl) -> bool {
        true
    }
}
