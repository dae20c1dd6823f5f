//! The per-endpoint client: sends requests and opens connections over the endpoint's transport.

use super::backend_tls::BackendTls;
use super::connect_timeout::ConnectTimeout;
use super::external::{ExternalClient, use_https};
use super::gateway::GatewayBackend;
use super::listing::EndpointListing;
use crate::shared::WorkerContext;
use http::{HeaderValue, Response, Version};
use proxy_core::telemetry::metrics::LocalityLoad;
use proxy_core::util::dns_client::DialledAddress;
use proxy_core::util::net::{ConnectError, Dialer};
use proxy_rules::snapshot::{Cluster, EgressGateway, Endpoint, MeshProtocol, Protocol};
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{
    Body, BoxedRequest, ConnectionAuth, EgressTarget, ExchangeError, Failure, HttpClient,
    TunnelError, exchange, tunnel,
};
use proxy_wire::tcp::Stream;
use proxy_wire::tls::Alpn;
use proxy_wire::transport::{DialError, Http2Pool, MtlsConnector};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_rustls::TlsStream;
use xds_api::runtime::path::encode_non_ascii;

/// The transport and load counters of one endpoint.
#[derive(Debug)]
pub(super) struct EndpointClient {
    transport: EndpointTransport,
    pub(super) timeout: ConnectTimeout,
    /// The counters of the locality that the endpoint had when it was added.
    pub(super) load: Arc<LocalityLoad>,
    /// Set if this proxy is a gateway.
    pub(super) gateway: Option<GatewayBackend>,
    /// The TLS that a `BackendTLSPolicy` requires of this proxy.
    pub(super) tls: Option<Box<BackendTls>>,
    /// Whether the endpoint is in a peered mesh, to whose controllers its sidecar reports.
    is_remote: bool,
    /// The declared protocol of an endpoint that has no sidecar to convert its requests.
    protocol: Protocol,
    /// The cluster, if the endpoint is a proxy of its egress gateway.
    egress: Option<(Arc<str>, Arc<EgressGateway>)>,
}

/// How an endpoint is reached.
#[derive(Debug)]
enum EndpointTransport {
    /// Over `maille/1`, never in plaintext.
    Mesh {
        peer: Arc<Http2Pool>,
        /// The value of `maille-port`.
        port: HeaderValue,
        tasks: proxy_core::util::supervise::Tasks,
        /// The tunnelled client for connection-based authentication. Created lazily, because few
        /// need it.
        pinned_client: OnceLock<Arc<HttpClient>>,
    },
    /// Over mTLS in the application's protocol, for Envoy or a proxyless gRPC application. Each
    /// opaque connection is one TLS connection.
    Interop {
        client: Arc<HttpClient>,
        opaque: Box<MtlsConnector>,
    },
    /// In plaintext, for an endpoint outside the mesh.
    Plain(Arc<HttpClient>),
    /// By DNS name, for an external service.
    External(Box<ExternalClient>),
}

/// The reason why an opaque connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpaqueError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    #[error("the client disconnected")]
    Client(#[from] std::io::Error),
    #[error("{0}")]
    Unavailable(&'static str),
}

impl EndpointClient {
    pub(super) fn new(
        cluster: &Cluster,
        endpoint: &Endpoint,
        shared: &WorkerContext,
        load: Arc<LocalityLoad>,
    ) -> Self {
        let timeout = ConnectTimeout::new(cluster, endpoint);
        Self {
            transport: EndpointTransport::new(cluster, endpoint, timeout.limit, shared),
            timeout,
            load,
            gateway: None,
            tls: None,
            is_remote: endpoint.is_remote(),
            protocol: endpoint.protocol,
            egress: (cluster.egress_gateway.clone()).map(|gateway| (cluster.name.clone(), gateway)),
        }
    }

    pub(super) fn external(
        client: ExternalClient,
        timeout: ConnectTimeout,
        load: Arc<LocalityLoad>,
    ) -> Self {
        Self {
            transport: EndpointTransport::External(Box::new(client)),
            timeout,
            load,
            gateway: None,
            tls: None,
            is_remote: false,
            protocol: Protocol::Detect,
            egress: None,
        }
    }

    /// Sends a request. See [`exchange`] for the callbacks.
    pub(super) async fn exchange<Q>(
        &self,
        mut request: BoxedRequest,
        queue: impl Fn() -> Result<Q, Failure>,
        may_fail_over: impl Fn() -> bool,
    ) -> Result<Response<Body>, ExchangeError> {
        let timeout = self.timeout.limit;
        if let Some(backend) = &self.gateway {
            backend.convert(&mut request);
        } else {
            self.protocol.convert(request.version_mut());
        }
        if let Some(tls) = &self.tls {
            if request.version() == Version::HTTP_2 {
                use_https(request.uri_mut());
            }
            // Boxed, so that it takes no space in the tasks of other requests.
            return Box::pin(tls.client.exchange(request, queue)).await;
        }
        match &self.transport {
            EndpointTransport::Mesh {
                peer,
                port,
                tasks,
                pinned_client,
            } => {
                if request.extensions().get::<ConnectionAuth>().is_none() {
                    let port = Some(port);
                    return exchange(peer, timeout, tasks, port, request, queue, may_fail_over)
                        .await;
                }
                // The peer's proxy cannot tell that two streams are from one client, but it treats
                // a tunnel as one client connection.
                let client = pinned_client.get_or_init(|| {
                    let (peer, port) = (peer.clone(), port.clone());
                    Arc::new(HttpClient::tunnelled(peer, port, timeout, tasks.clone()))
                });
                client.exchange(request, queue).await
            }
            EndpointTransport::Interop { client, .. } => {
                encode_target(&mut request);
                client.exchange(request, queue).await
            }
            EndpointTransport::Plain(client) => client.exchange(request, queue).await,
            // Boxed, so that it takes no space in the tasks of other requests.
            EndpointTransport::External(client) => Box::pin(client.exchange(request, queue)).await,
        }
    }

    /// Returns whether requests go to a native sidecar of this mesh.
    pub(super) fn is_native_sidecar(&self) -> bool {
        matches!(self.transport, EndpointTransport::Mesh { .. })
            && self.tls.is_none()
            && !self.is_remote
    }

    /// Returns whether the endpoint was last reached at a sidecar that reports its inbound traffic.
    pub(super) fn reports_traffic(&self) -> bool {
        matches!(&self.transport, EndpointTransport::Mesh { peer, .. } if peer.has_reached_sidecar())
            && self.is_native_sidecar()
            && self.egress.is_none()
    }

    /// Returns whether the client's authenticated connection goes to this endpoint.
    pub(super) fn has_pinned_connection(&self, auth: &ConnectionAuth) -> bool {
        let client = match &self.transport {
            EndpointTransport::Mesh { pinned_client, .. } => pinned_client.get(),
            EndpointTransport::Interop { client, .. } | EndpointTransport::Plain(client) => {
                Some(client)
            }
            // It is the only endpoint of its cluster.
            EndpointTransport::External(_) => None,
        };
        let client = self.tls.as_ref().map(|tls| &tls.client).or(client);
        client.is_some_and(|client| client.has_pinned_connection(auth))
    }

    /// Opens an opaque connection. Calls `on_connected` once the proxy of a meshed endpoint is
    /// connected. `host` and `dialled` are the external host that the client asked for.
    pub(super) async fn connect(
        &self,
        timeout: Duration,
        (host, dialled): (Option<Arc<str>>, Option<&DialledAddress>),
        on_connected: impl FnOnce(),
    ) -> Result<Stream, OpaqueError> {
        match &self.transport {
            EndpointTransport::Plain(client) => Ok(Stream::new(client.connect().await?)),
            EndpointTransport::External(client) => {
                Box::pin(client.connect(host, dialled.copied())).await
            }
            EndpointTransport::Interop { opaque, .. } => {
                let (tls, _) = opaque.dial(timeout).await?;
                on_connected();
                Ok(Stream::new(TlsStream::Client(tls)))
            }
            EndpointTransport::Mesh { peer, port, .. } => {
                let target = match &self.egress {
                    Some((cluster, gateway)) => &tunnel_target(cluster, gateway, host, dialled)?,
                    None => port,
                };
                let opened = tunnel(peer, target, timeout, on_connected).await?;
                Ok(Stream::new(opened))
            }
        }
    }
}

/// Returns the `maille-port` of an opaque connection through an egress gateway.
fn tunnel_target(
    cluster: &Arc<str>,
    gateway: &EgressGateway,
    requested: Option<Arc<str>>,
    dialled: Option<&DialledAddress>,
) -> Result<HeaderValue, OpaqueError> {
    let no_host = || OpaqueError::Unavailable("the external service has no exact host");
    let host = gateway
        .hosts
        .select(requested.clone())
        .ok_or_else(no_host)?;
    // A route may have replaced the host whose address the application has dialled.
    let dialled = dialled.filter(|_| requested.as_ref() == Some(&host));
    let target = EgressTarget {
        cluster: cluster.clone(),
        host: Some(host),
        address: dialled.map(|it| it.address),
    };
    target.to_header().ok_or_else(no_host)
}

/// Percent-encodes the bytes of a target that are not ASCII, for which Envoy responds with 400.
fn encode_target(request: &mut BoxedRequest) {
    if let Some(verbatim) = request.extensions_mut().get_mut::<Verbatim>() {
        verbatim.require_ascii();
    }
    let target = request
        .uri()
        .path_and_query()
        .filter(|it| !it.as_str().is_ascii());
    if let Some(Ok(encoded)) = target.map(|it| encode_non_ascii(it.as_str()).parse()) {
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = Some(encoded);
        if let Ok(uri) = http::Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
}

impl EndpointTransport {
    fn new(
        cluster: &Cluster,
        endpoint: &Endpoint,
        connect_timeout: Duration,
        shared: &WorkerContext,
    ) -> Self {
        let (tasks, metrics) = (shared.tasks.clone(), shared.metrics.clone());
        let Some(address) = &endpoint.mesh else {
            let dialer = Dialer::new(vec![endpoint.address]);
            let client = HttpClient::new(dialer, connect_timeout, shared.limits, tasks);
            return Self::Plain(Arc::new(client));
        };
        let connector = |alpn| {
            let (tls_context, metrics) = (shared.tls_context.clone(), metrics.clone());
            MtlsConnector::new(endpoint.address, address, alpn, tls_context, metrics)
        };
        match address.protocol {
            MeshProtocol::Native => {
                let listing = Arc::new(EndpointListing::new(cluster, endpoint, shared));
                let connector = connector(Alpn::Native).with_listing(listing);
                let port = match cluster.egress_gateway {
                    // No peer accepts port 0.
                    Some(_) => HeaderValue::from_str(&cluster.name).unwrap_or(0.into()),
                    None => endpoint.address.port().into(),
                };
                Self::Mesh {
                    peer: Http2Pool::mtls(connector, shared.limits, tasks.clone()),
                    port,
                    tasks,
                    pinned_client: OnceLock::new(),
                }
            }
            MeshProtocol::Plain => {
                let connectors = (connector(Alpn::Http1), connector(Alpn::Http2));
                let client = HttpClient::mtls(connectors, connect_timeout, shared.limits, tasks);
                Self::Interop {
                    client: Arc::new(client),
                    opaque: Box::new(connector(Alpn::Opaque)),
                }
            }
        }
    }
}
