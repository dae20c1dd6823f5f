//! TLS origination to external services and to a gateway's backends. The server's certificate is
//! verified unless the policy says otherwise. The workload's own is never presented.

use super::{AbortableSocket, ClientKeys, TLS_BUFFER, TlsError, with_timeout};
use proxy_control::unverified::AnyServer;
use proxy_rules::snapshot::{OriginationCertificate, Snapshot, TlsOrigination};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;
use xds_api::runtime::server_trust::ServerVerifier;

const HTTP1_ALPN: &[u8] = b"http/1.1";
const HTTP2_ALPN: &[u8] = b"h2";

/// Read once, when the first policy needs them.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        tracing::warn!(
            "found no system root certificates, so TLS origination fails; install ca-certificates or set SSL_CERT_FILE, and restart the sidecar"
        );
    }
    Arc::new(roots)
});

/// The TLS client of one external cluster, for one HTTP version.
#[derive(Debug, Clone)]
pub struct ExternalTlsClient {
    server_name: Option<Arc<str>>,
    config: Result<Arc<ClientConfig>, TlsError>,
    is_http2: bool,
    /// The policy's own client certificate, which takes precedence over the Gateway's.
    certificate: Option<OriginationCertificate>,
    keys: ClientKeys,
    /// The source of the Gateway's backend certificate, if this proxy is a gateway.
    snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
}

impl ExternalTlsClient {
    /// Creates a client that offers only HTTP/2 or only HTTP/1.1.
    pub fn new(settings: &TlsOrigination, is_http2: bool) -> Self {
        Self {
            server_name: settings.server_name.clone(),
            config: client_config(settings, if is_http2 { HTTP2_ALPN } else { HTTP1_ALPN }),
            is_http2,
            certificate: settings.client_certificate.clone(),
            keys: ClientKeys::default(),
            snapshots: None,
        }
    }

    /// Sets the source of the key for the policy's client certificate.
    pub fn with_client_keys(mut self, keys: &ClientKeys) -> Self {
        self.keys = keys.clone();
        self
    }

    /// Makes each handshake present the Gateway's current backend certificate, if it has one.
    pub fn for_gateway(mut self, snapshots: &watch::Receiver<Arc<Snapshot>>) -> Self {
        self.snapshots = Some(snapshots.clone());
        self
    }

    /// Performs the handshake on a connection to `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
        timeout: Duration,
    ) -> Result<TlsStream<AbortableSocket>, TlsError> {
        self.handshake(host, AbortableSocket::from(stream), timeout)
            .await
    }

    /// Like [`Self::connect`], over any transport.
    pub async fn handshake<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        io: I,
        timeout: Duration,
    ) -> Result<TlsStream<I>, TlsError> {
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|error| TlsError::Peer(error.to_string()))?;
        let connector = tokio_rustls::TlsConnector::from(self.current_config(timeout).await?);
        let handshake =
            connector.connect_with(name, io, |state| state.set_buffer_limit(Some(TLS_BUFFER)));
        let tls = with_timeout(timeout, handshake).await?;
        // A server without ALPN speaks HTTP/1.
        if self.is_http2 && tls.get_ref().1.alpn_protocol() != Some(HTTP2_ALPN) {
            return Err(TlsError::Protocol);
        }
        Ok(tls)
    }

    async fn current_config(&self, timeout: Duration) -> Result<Arc<ClientConfig>, TlsError> {
        let config = self.config.clone()?;
        let key = match &self.certificate {
            Some(certificate) => {
                let certified = tokio::time::timeout(timeout, self.keys.certify(certificate));
                Arc::new(certified.await.map_err(|_| missing_key(certificate))?)
            }
            None => match self.gateway_certificate()? {
                Some(key) => key,
                None => return Ok(config),
            },
        };
        let mut config = ClientConfig::clone(&config);
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
        // A resumed session would have the certificate of an earlier handshake.
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    fn gateway_certificate(&self) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let snapshots = self.snapshots.as_ref();
        let Some(served) = snapshots.and_then(|it| it.borrow().gateway.clone()) else {
            return Ok(None);
        };
        let gateway = &served.gateway;
        let certificate = gateway.backend_certificate.as_ref();
        if certificate.is_none() && !gateway.is_backend_certificate_invalid {
            return Ok(None);
        }
        let text = "the Gateway's backend certificate is not usable; see the Gateway's status";
        let key = certificate.and_then(|it| it.certified_key().cloned());
        key.map(Some)
            .ok_or_else(|| TlsError::Handshake(text.into()))
    }
}

fn missing_key(certificate: &OriginationCertificate) -> TlsError {
    let secret = &certificate.secret;
    TlsError::Handshake(format!(
        "no controller has sent the private key of the Secret {secret}; only workloads to which the ExternalService applies get it"
    ))
}

fn verifier(settings: &TlsOrigination, provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
    if settings.skip_verification {
        let algorithms = &provider.signature_verification_algorithms;
        return Arc::new(AnyServer(algorithms.supported_schemes()));
    }
    let roots = if settings.system_roots {
        Arc::clone(&SYSTEM_ROOTS)
    } else {
        Arc::new(RootCertStore::empty())
    };
    let listed = settings.roots.iter().cloned().map(CertificateDer::from);
    let verifier = ServerVerifier::new(roots, listed.collect(), provider);
    Arc::new(verifier.with_names(settings.dns_names.clone(), settings.uris.clone()))
}

fn client_config(settings: &TlsOrigination, alpn: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = Arc::new(xds_api::runtime::crypto::provider());
    let verifier = verifier(settings, &provider);
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Certificate)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(Arc::new(config))
}
