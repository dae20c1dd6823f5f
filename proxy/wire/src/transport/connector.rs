//! The mTLS connector for meshed endpoints. Connects to the mesh port or the application's, and
//! verifies the endpoint's identity.

use super::connection::ServerKind;
use super::gateways;
use super::peer::Listing;
use super::pool::DialError;
use crate::tls;
use crate::tls::{AbortableSocket, Alpn, DenyList, TlsContext, TlsError};
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::util::net;
use proxy_rules::snapshot::{MeshAddress, RemoteRoute};
use rustls::ClientConfig;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::client::TlsStream;
use xds_api::application_ports::MAX_CONNECTION_AGE;

/// How often a handshake on an application's port is repeated. If a ClientHello is late, the server
/// takes the connection for plaintext, and closes it.
const APPLICATION_PORT_RETRIES: usize = 2;

/// What decides how long a pooled connection takes new requests.
#[derive(Debug)]
pub struct ConnectionLifetime {
    /// The TLS context that opened it. After a renewal, new requests use a new connection.
    context: Arc<TlsContext>,
    /// Set on an application's port.
    retires_at: Option<Instant>,
}

/// A connector for one endpoint and one ALPN protocol.
#[derive(Debug)]
pub struct MtlsConnector {
    address: SocketAddr,
    is_application_port: bool,
    target_port: u16,
    expected: Arc<str>,
    remote: Option<Arc<RemoteRoute>>,
    alpn: Alpn,
    context: watch::Receiver<Option<Arc<TlsContext>>>,
    metrics: Metrics,
    /// The client config with the endpoint's session cache, reused until the certificate changes.
    client: Mutex<Option<(Arc<TlsContext>, Arc<ClientConfig>)>>,
    /// Whether a TLS failure has been logged since the last success.
    failure_logged: AtomicBool,
    listing: Option<Arc<dyn Listing>>,
}

impl MtlsConnector {
    /// `target` is the application's address; the mesh port is on the same host.
    pub fn new(
        target: SocketAddr,
        address: &MeshAddress,
        alpn: Alpn,
        context: watch::Receiver<Option<Arc<TlsContext>>>,
        metrics: Metrics,
    ) -> Self {
        let is_application_port = address.dials_application_port && !net::is_local(target.ip());
        Self {
            address: if is_application_port {
                target
            } else {
                SocketAddr::new(target.ip(), address.port)
            },
            is_application_port,
            target_port: target.port(),
            expected: address.identity.clone(),
            remote: address.remote.clone(),
            alpn,
            context,
            metrics,
            client: Mutex::default(),
            failure_logged: AtomicBool::default(),
            listing: None,
        }
    }

    /// Marks the endpoint as a sidecar with this listing. Its requests then fail if its host is
    /// unreachable, and its connections close if it is silent and withdrawn.
    pub fn with_listing(self, listing: Arc<dyn Listing>) -> Self {
        let listing = Some(listing);
        Self { listing, ..self }
    }

    pub(super) fn listing(&self) -> Option<Arc<dyn Listing>> {
        self.listing.clone()
    }

    pub(super) fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Returns the address that is dialled.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the kind of HTTP/2 server that it connects to.
    pub(crate) fn server(&self) -> ServerKind {
        match self.alpn {
            Alpn::Native => ServerKind::Proxy,
            Alpn::Http2 | Alpn::Http1 | Alpn::Opaque => ServerKind::Other,
        }
    }

    /// Returns whether a connection takes new requests. Without a current certificate, no other
    /// could replace it.
    pub(crate) fn is_current(&self, lifetime: &ConnectionLifetime) -> bool {
        self.context.borrow().as_ref().is_none_or(|current| {
            Arc::ptr_eq(current, &lifetime.context)
                && lifetime.retires_at.is_none_or(|time| Instant::now() < time)
        })
    }

    /// Connects. `timeout` applies to TCP and to TLS separately.
    pub async fn dial(
        &self,
        timeout: Duration,
    ) -> Result<(TlsStream<AbortableSocket>, Arc<ConnectionLifetime>), DialError> {
        let result = self.open(timeout).await;
        match &result {
            Ok(_) => self.failure_logged.store(false, Ordering::Relaxed),
            // Log only once, because every request may hit the same failure.
            Err(error @ DialError::Tls { cause, .. }) => {
                if !self.failure_logged.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, %cause, "cannot establish mTLS");
                }
            }
            Err(_) => {}
        }
        result
    }

    async fn open(
        &self,
        timeout: Duration,
    ) -> Result<(TlsStream<AbortableSocket>, Arc<ConnectionLifetime>), DialError> {
        let (context, client) = self.client_config()?;
        let remote = self.remote.as_deref();
        let timeout = remote.map_or(timeout, |remote| timeout.max(remote.connect_timeout));
        let open = |address| self.open_at(address, context.deny_list(), client.clone(), timeout);
        let tls = match remote.filter(|remote| !remote.gateways.is_empty()) {
            // Boxed, so that it takes no space in the connections to local endpoints.
            Some(remote) => {
                Box::pin(gateways::dial_any(
                    &remote.gateways,
                    remote.connect_timeout,
                    open,
                ))
                .await?
            }
            None => {
                let mut retries = usize::from(self.is_application_port) * APPLICATION_PORT_RETRIES;
                loop {
                    match open(self.address).await {
                        Err(DialError::Tls {
                            cause: TlsError::Handshake(_),
                            ..
                        }) if retries > 0 => retries -= 1,
                        result => break result?,
                    }
                }
            }
        };
        // With jitter, so that a client does not replace all its connections at once.
        let age = || MAX_CONNECTION_AGE.mul_f32(rand::random_range(0.8..1.0));
        let lifetime = ConnectionLifetime {
            retires_at: self.is_application_port.then(|| Instant::now() + age()),
            context,
        };
        Ok((tls, Arc::new(lifetime)))
    }

    /// Connects to the endpoint, or to a gateway that leads to it.
    async fn open_at(
        &self,
        address: SocketAddr,
        deny: &DenyList,
        client: Arc<ClientConfig>,
        timeout: Duration,
    ) -> Result<TlsStream<AbortableSocket>, DialError> {
        let stream = if self.is_application_port {
            net::connect_to_send(address, timeout).await?
        } else {
            net::connect(address, timeout).await?
        };
        let prefix = self.remote.as_ref().map_or("", |it| &it.server_name_prefix);
        let handshake = async {
            let target = (prefix, self.target_port);
            let mut tls = tls::connect(deny, client, target, stream, timeout).await?;
            // Only a sidecar is known to send its SETTINGS before it has received anything.
            if self.alpn == Alpn::Native {
                tls::confirm(&mut tls, timeout).await?;
            }
            Ok(tls)
        };
        let handshake = handshake.await;
        let outcome = match &handshake {
            Ok(tls) if tls::resumed(tls.get_ref().1) => "resumed",
            Ok(_) => "full",
            Err(_) => "failed",
        };
        self.metrics.handshake("client", outcome);
        handshake.map_err(|cause| DialError::Tls { address, cause })
    }

    fn client_config(&self) -> Result<(Arc<TlsContext>, Arc<ClientConfig>), DialError> {
        let context = self.context.borrow().clone();
        let context = context.ok_or(DialError::NoCertificate)?;
        let mut cache = self.client.lock();
        if let Some((cached, client)) = cache
            .as_ref()
            .filter(|(cached, _)| Arc::ptr_eq(cached, &context))
        {
            return Ok((cached.clone(), client.clone()));
        }
        let client = context.client_config(&self.expected, self.alpn);
        let client = client.map_err(|cause| DialError::Tls {
            address: self.address,
            cause,
        })?;
        *cache = Some((context.clone(), client.clone()));
        Ok((context, client))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::Authority;
    use proxy_core::testing::LogCapture;
    use proxy_core::testing::apps::TEST_TIMEOUT;
    use proxy_core::testing::{SERVER, listener};
    use proxy_rules::snapshot::MeshProtocol;
    use tracing::Level;

    #[tokio::test]
    async fn an_identity_mismatch_is_logged_once() {
        let log = LogCapture::new(Level::INFO);
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.tls_context("demo", "other"));
        let mesh = MeshAddress {
            port: listener.local_addr().unwrap().port(),
            dials_application_port: false,
            protocol: MeshProtocol::Native,
            identity: SERVER.into(),
            remote: None,
        };
        let (_, certificate) = watch::channel(Some(Arc::new(authority.tls_context("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let connector =
            MtlsConnector::new(target, &mesh, Alpn::Native, certificate, Metrics::new());
        for _ in 0..3 {
            let accepting = async {
                let (stream, _) = net::accept(&listener).await;
                server.accept(stream).await.is_err()
            };
            let (dialled, is_rejected) = tokio::join!(connector.dial(TEST_TIMEOUT), accepting);
            assert!(dialled.is_err() && is_rejected);
        }
        let text = log.text();
        assert_eq!(text.matches("cannot establish mTLS").count(), 1, "{text}");
    }
}
