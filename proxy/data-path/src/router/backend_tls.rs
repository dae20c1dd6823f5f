//! The TLS to an endpoint whose Service has a `BackendTLSPolicy`. It runs inside an opaque
//! connection, so a gateway still reaches a meshed endpoint over mTLS.

use super::endpoint::{EndpointClient, OpaqueError};
use crate::shared::WorkerContext;
use futures_util::future::BoxFuture;
use proxy_core::config::HttpLimits;
use proxy_core::telemetry::metrics::LocalityLoad;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::memory::StallAccount;
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::{Cluster, Endpoint};
use proxy_wire::delivery::Delivery;
use proxy_wire::http::HttpClient;
use proxy_wire::tcp::Stream;
use proxy_wire::tls::ExternalTlsClient;
use proxy_wire::transport::{Connection, Dial, DialError, Http2Pool, ServerKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_rustls::TlsStream;

/// The HTTP client and the connector of one endpoint.
#[derive(Debug)]
pub(super) struct BackendTls {
    pub(super) client: Arc<HttpClient>,
    connector: Arc<BackendTlsConnector>,
}

#[derive(Debug)]
struct BackendTlsConnector {
    /// Opens the connections that carry TLS.
    carrier: EndpointClient,
    stalls: StallAccount,
    address: SocketAddr,
    /// The TLS clients for HTTP/1 and for HTTP/2.
    tls: [ExternalTlsClient; 2],
    limits: HttpLimits,
    tasks: Tasks,
    log_throttle: LogThrottle<()>,
}

impl BackendTls {
    /// Returns `None` unless the cluster is a Service with a policy.
    pub(super) fn new(
        cluster: &Cluster,
        endpoint: &Endpoint,
        shared: &WorkerContext,
        load: &Arc<LocalityLoad>,
    ) -> Option<Self> {
        if cluster.external.is_some() {
            return None;
        }
        let settings = cluster.backend_tls.as_ref()?;
        let carrier = EndpointClient::new(cluster, endpoint, shared, load.clone());
        let timeout = carrier.timeout.limit;
        let snapshots = shared.resolver.snapshots();
        let tls = |is_http2| ExternalTlsClient::new(settings, is_http2).for_gateway(snapshots);
        let connector = Arc::new(BackendTlsConnector {
            carrier,
            stalls: StallAccount::named(&cluster.name),
            address: endpoint.address,
            tls: [false, true].map(tls),
            limits: shared.limits,
            tasks: shared.tasks.clone(),
            log_throttle: LogThrottle::default(),
        });
        let http2 = Http2Pool::custom(connector.clone(), shared.limits, shared.tasks.clone());
        let client = HttpClient::custom(connector.clone(), http2, timeout, shared.tasks.clone());
        Some(Self {
            client: Arc::new(client),
            connector,
        })
    }

    /// Opens a connection for opaque bytes.
    pub(super) async fn connect(&self, timeout: Duration) -> Result<Stream, OpaqueError> {
        Ok(Dial::<Stream>::dial(&*self.connector, timeout).await?)
    }
}

impl BackendTlsConnector {
    async fn open(&self, is_http2: bool, timeout: Duration) -> Result<Stream, DialError> {
        let carrier = self.carrier.connect(timeout, (None, None), || ()).await;
        let mut carrier = carrier.map_err(|error| DialError::Backend(error.to_string()))?;
        carrier.charge_stalls(&self.stalls);
        let (address, host) = (self.address, self.address.ip().to_string());
        let client = &self.tls[usize::from(is_http2)];
        match client.handshake(&host, carrier.into_io(), timeout).await {
            Ok(tls) => Ok(Stream::new(TlsStream::Client(tls))),
            Err(cause) => {
                if self.log_throttle.should_log((), Instant::now()) {
                    tracing::warn!(%address, %cause, "cannot establish TLS with a backend; check its BackendTLSPolicy");
                }
                Err(DialError::Tls { address, cause })
            }
        }
    }

    async fn open_http2(&self, timeout: Duration) -> Result<Arc<Connection>, DialError> {
        let io = self.open(true, timeout).await?.into_io();
        let delivery = Arc::<Delivery>::default();
        let io = delivery.track(io, |io| io.get_ref().socket());
        let opened = Connection::open(io, ServerKind::Other, &self.limits, &self.tasks).await;
        let connection = opened.map_err(|error| DialError::Http2 {
            address: self.address,
            reason: error.to_string(),
        })?;
        connection.delivery.get_or_init(|| delivery);
        Ok(connection)
    }
}

impl Dial<Stream> for BackendTlsConnector {
    fn dial(&self, timeout: Duration) -> BoxFuture<'_, Result<Stream, DialError>> {
        Box::pin(self.open(false, timeout))
    }
}

impl Dial<Arc<Connection>> for BackendTlsConnector {
    fn dial(&self, timeout: Duration) -> BoxFuture<'_, Result<Arc<Connection>, DialError>> {
        Box::pin(self.open_http2(timeout))
    }
}
