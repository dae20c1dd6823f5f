//! What is kept with an endpoint: the way to it.

use crate::http::{
    Body, ConnectionAuth, ExchangeError, Failure, HttpClient, TunnelError, exchange, tunnel,
};
use crate::metrics::LocalityLoad;
use crate::net::{ConnectError, Dialer};
use crate::shared::WorkerContext;
use crate::snapshot::{Endpoint, MeshProtocol};
use crate::tcp::Stream;
use crate::tls::Alpn;
use crate::transport::{DialError, Http2Pool, MtlsConnector};
use http::{HeaderValue, Request, Response};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_rustls::TlsStream;

/// One endpoint: the way to it, and where calls to it are counted.
#[derive(Debug)]
pub(super) struct EndpointClient {
    transport: EndpointTransport,
    /// Of the locality that the endpoint had when it came.
    pub(super) load: Arc<LocalityLoad>,
}

/// The way to one endpoint.
#[derive(Debug)]
enum EndpointTransport {
    /// By `maille/1`. Never in plain text.
    Mesh {
        peer: Arc<Http2Pool>,
        /// `maille-port`.
        port: HeaderValue,
        tasks: crate::supervise::Tasks,
        /// For clients that log in. Few endpoints have any.
        pinned_client: OnceLock<Arc<HttpClient>>,
    },
    /// Over mutual TLS in the application's own protocol: an Envoy, or a gRPC program. One TLS connection is one opaque
    /// connection.
    Interop {
        client: Arc<HttpClient>,
        opaque: Box<MtlsConnector>,
    },
    /// In plain text, as it is not in the mesh.
    Plain(Arc<HttpClient>),
}

/// Why there is no opaque connection to an endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpaqueError {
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
        endpoint: &Endpoint,
        connect_timeout: Duration,
        shared: &WorkerContext,
        load: Arc<LocalityLoad>,
    ) -> Self {
        Self {
            transport: EndpointTransport::new(endpoint, connect_timeout, shared),
            load,
        }
    }

    /// Sends a request that is marked with `login`. See [`exchange`] for the callbacks.
    // Not looked up here: a request that is borrowed first keeps its room in the task once it has gone on.
    pub(super) async fn exchange<Q>(
        &self,
        request: Request<Body>,
        auth: Option<&ConnectionAuth>,
        timeout: Duration,
        queue: impl Fn() -> Result<Q, Failure>,
        may_fail_over: impl Fn() -> bool,
    ) -> Result<Response<Body>, ExchangeError> {
        match &self.transport {
            EndpointTransport::Mesh {
                peer,
                port,
                tasks,
                pinned_client,
            } => {
                if auth.is_none() {
                    let port = Some(port);
                    return exchange(peer, timeout, tasks, port, request, queue, may_fail_over)
                        .await;
                }
                // The peer's proxy knows of no two streams that they are one client's. A tunnel is to it a client's connection.
                let client = pinned_client.get_or_init(|| {
                    let (peer, port) = (peer.clone(), port.clone());
                    Arc::new(HttpClient::tunnelled(peer, port, timeout, tasks.clone()))
                });
                client.exchange(request, queue).await
            }
            EndpointTransport::Interop { client, .. } | EndpointTransport::Plain(client) => {
                client.exchange(request, queue).await
            }
        }
    }

    /// Whether it has the connection on which a client has logged in.
    pub(super) fn has_pinned_connection(&self, auth: &ConnectionAuth) -> bool {
        let client = match &self.transport {
            EndpointTransport::Mesh { pinned_client, .. } => pinned_client.get(),
            EndpointTransport::Interop { client, .. } | EndpointTransport::Plain(client) => {
                Some(client)
            }
        };
        client.is_some_and(|client| client.has_pinned_connection(auth))
    }

    /// Opens an opaque connection. `connected` is called when there is one to the proxy of a meshed endpoint.
    pub(super) async fn connect(
        &self,
        timeout: Duration,
        on_connected: impl FnOnce(),
    ) -> Result<Stream, OpaqueError> {
        match &self.transport {
            EndpointTransport::Plain(client) => Ok(Stream::new(client.connect().await?)),
            EndpointTransport::Interop { opaque, .. } => {
                let (tls, _) = opaque.dial(timeout).await?;
                on_connected();
                Ok(Stream::new(TlsStream::Client(tls)))
            }
            EndpointTransport::Mesh { peer, port, .. } => {
                let opened = tunnel(peer, port, timeout, on_connected).await?;
                Ok(Stream::new(opened))
            }
        }
    }
}

impl EndpointTransport {
    fn new(endpoint: &Endpoint, connect_timeout: Duration, shared: &WorkerContext) -> Self {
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
            MeshProtocol::Native => Self::Mesh {
                peer: Http2Pool::mtls(connector(Alpn::Native), shared.limits, tasks.clone()),
                port: HeaderValue::from(endpoint.address.port()),
                tasks,
                pinned_client: OnceLock::new(),
            },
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
