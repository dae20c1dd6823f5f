//! Mutual TLS between proxies, TLS 1.3 only. Both sides present SPIFFE IDs, and the client requires
//! its endpoint's identity.

mod bundles;
mod client_keys;
mod deny;
mod external;
mod socket;
mod verify;

pub use client_keys::{ClientKey, ClientKeys};
pub use deny::DenyList;
pub use external::ExternalTlsClient;
pub use socket::AbortableSocket;
pub(crate) use verify::peer_identity;

use bundles::TrustBundles;
use proxy_control::identity::SpiffeVerifier;
use proxy_core::util::validity::with_clock_advice;
use proxy_rules::policy::PeerIdentity;
use proxy_rules::snapshot::PeeredDomain;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, CommonState, HandshakeKind, RootCertStore, ServerConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use verify::ClientVerifier;
use xds_api::peering::PassthroughTarget;

/// The application protocol of a connection, as negotiated by ALPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alpn {
    /// `maille/1`, between two native sidecars.
    Native,
    /// Plain HTTP/2 with an Envoy or a proxyless gRPC app. SNI carries the target port.
    Http2,
    /// Plain HTTP/1 with an Envoy.
    Http1,
    /// The bytes of one opaque connection.
    Opaque,
}

impl Alpn {
    /// All protocols, in order of preference.
    const ALL: [Self; 4] = [Self::Native, Self::Http2, Self::Http1, Self::Opaque];

    /// Returns the ALPN identifier.
    fn id(self) -> &'static [u8] {
        match self {
            Self::Native => b"maille/1.1",
            Self::Http2 => b"h2",
            Self::Http1 => b"http/1.1",
            Self::Opaque => b"maille-tcp",
        }
    }

    fn negotiated(state: &CommonState) -> Option<Self> {
        let protocol = state.alpn_protocol()?;
        Self::ALL.into_iter().find(|alpn| alpn.id() == protocol)
    }
}

/// The suffix that follows the target port in SNI.
const SNI_SUFFIX: &str = ".maille";
/// The server-side handshake timeout. A busy machine on a slow link needs about a second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Sessions cached per endpoint. Tickets are single-use, and an endpoint gets few connections.
const SESSION_CACHE_SIZE: usize = 4;
/// Fits the largest HTTP/2 frame and the small ones before it, so that they take one system call.
const TLS_BUFFER: usize = proxy_core::util::net::MAX_CHUNK + 32 * 1024;

/// An error in establishing mutual TLS.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TlsError {
    /// The certificate or the key cannot be used.
    #[error("this workload's certificate is not usable")]
    Certificate(#[source] rustls::Error),
    /// The handshake failed.
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
    /// The handshake timed out.
    #[error("TLS handshake timed out after {0:?}")]
    TimedOut(Duration),
    /// The peer's certificate is missing, expired, revoked or has no valid identity.
    #[error("the peer's certificate is not valid: {0}")]
    Peer(String),
    /// ALPN negotiation failed.
    #[error("the peer does not support the requested protocol (ALPN)")]
    Protocol,
}

/// An accepted connection.
#[derive(Debug)]
pub struct AcceptedTls {
    /// The TLS stream.
    pub tls: tokio_rustls::server::TlsStream<AbortableSocket>,
    /// The client's identity.
    pub peer: PeerIdentity,
    /// The negotiated protocol.
    pub alpn: Alpn,
    /// The target port from SNI. Without it, only the native protocol can specify a port.
    pub port: Option<u16>,
}

/// This workload's certificate and trust roots, ready for handshakes. Rebuilt when either changes.
#[derive(Debug)]
pub struct TlsContext {
    identity: PeerIdentity,
    server: Arc<ServerConfig>,
    certificate: Arc<SingleCertAndKey>,
    bundles: Arc<TrustBundles>,
    deny: Arc<DenyList>,
    provider: Arc<CryptoProvider>,
}

impl TlsContext {
    /// Creates a context from a leaf-first `chain` and the `roots` of this workload's trust domain,
    /// which may have `other_names`. It also trusts the `peered` meshes. Pass the same `deny` list
    /// across renewals.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'static>,
        (roots, mut other_names): (RootCertStore, BTreeSet<Arc<str>>),
        peered: &BTreeMap<Arc<str>, PeeredDomain>,
        deny: Arc<DenyList>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(mesh_provider());
        let leaf = chain.first().ok_or(TlsError::Certificate(
            rustls::Error::NoCertificatesPresented,
        ))?;
        let identity = peer_identity(leaf).map_err(TlsError::Certificate)?;
        let key = provider
            .key_provider
            .load_private_key(key.clone_key())
            .map_err(TlsError::Certificate)?;
        let certificate = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
        other_names.insert(identity.trust_domain.clone());
        let bundles = Arc::new(TrustBundles::new(other_names, roots, peered));
        let verifier = ClientVerifier::new(bundles.clone(), deny.clone(), &provider);
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::Certificate)?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(certificate.clone());
        server.alpn_protocols = Alpn::ALL.map(|alpn| alpn.id().to_vec()).into();
        server.ticketer = ticketer()?;
        Ok(Self {
            identity,
            server: Arc::new(server),
            certificate,
            bundles,
            deny,
            provider,
        })
    }

    /// Returns the deny list.
    pub fn deny_list(&self) -> &DenyList {
        &self.deny
    }

    /// Returns an acceptor that presents the workload's certificate, and asks for none.
    pub fn anonymous_acceptor(&self) -> tokio_rustls::TlsAcceptor {
        let config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for the default versions")
            .with_no_client_auth()
            .with_cert_resolver(self.certificate.clone());
        Arc::new(config).into()
    }

    /// Returns this workload's identity.
    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// Builds the client config for one endpoint. It requires the identity `expected`, offers only
    /// `alpn`, and caches that endpoint's sessions.
    pub fn client_config(
        &self,
        expected: &Arc<str>,
        alpn: Alpn,
    ) -> Result<Arc<ClientConfig>, TlsError> {
        let untrusted = || TlsError::Peer(format!("the trust domain of {expected} is not trusted"));
        let roots = self.bundles.roots_for(expected).ok_or_else(untrusted)?;
        let verifier = SpiffeVerifier::new(
            roots.clone(),
            self.bundles.equivalents(expected),
            &self.provider,
        );
        let mut client = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::Certificate)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(self.certificate.clone());
        client.alpn_protocols = vec![alpn.id().to_vec()];
        client.resumption = Resumption::in_memory_sessions(SESSION_CACHE_SIZE);
        Ok(Arc::new(client))
    }

    /// Performs the server side of a handshake.
    pub async fn accept(
        &self,
        stream: impl Into<AbortableSocket>,
    ) -> Result<AcceptedTls, TlsError> {
        let acceptor = tokio_rustls::TlsAcceptor::from(self.server.clone());
        let handshake = acceptor.accept_with(stream.into(), |state| {
            state.set_buffer_limit(Some(TLS_BUFFER))
        });
        let tls = with_timeout(HANDSHAKE_TIMEOUT, handshake).await?;
        self.verify_accepted(tls)
    }

    /// Completes a handshake whose ClientHello has already been read.
    pub async fn finish_accept(&self, pending: PendingHandshake) -> Result<AcceptedTls, TlsError> {
        let config = self.server.clone();
        let handshake = pending
            .start
            .into_stream_with(config, |state| state.set_buffer_limit(Some(TLS_BUFFER)));
        let tls = with_timeout(HANDSHAKE_TIMEOUT, handshake).await?;
        self.verify_accepted(tls)
    }

    fn verify_accepted(
        &self,
        tls: tokio_rustls::server::TlsStream<AbortableSocket>,
    ) -> Result<AcceptedTls, TlsError> {
        let (socket, state) = tls.get_ref();
        let alpn = Alpn::negotiated(state).ok_or(TlsError::Protocol)?;
        let mut peer = verify_peer(state, socket, &self.deny)?;
        peer.is_foreign = !self.bundles.is_local(&peer.trust_domain);
        Ok(AcceptedTls {
            alpn,
            peer,
            port: state.server_name().and_then(sni_port),
            tls,
        })
    }
}

/// A handshake paused after the ClientHello, so that the target port can select the certificate.
pub struct PendingHandshake {
    start: StartHandshake<AbortableSocket>,
    /// The target port from SNI.
    pub port: Option<u16>,
}

impl std::fmt::Debug for PendingHandshake {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PendingHandshake")
            .field("port", &self.port)
            .finish_non_exhaustive()
    }
}

/// Reads the ClientHello.
pub async fn read_client_hello(stream: TcpStream) -> Result<PendingHandshake, TlsError> {
    let reading = LazyConfigAcceptor::new(Acceptor::default(), AbortableSocket::from(stream));
    let start = with_timeout(HANDSHAKE_TIMEOUT, reading).await?;
    let port = start.client_hello().server_name().and_then(sni_port);
    Ok(PendingHandshake { start, port })
}

/// Parses the port from a server name such as `8080.maille`, also after the labels for a gateway.
pub(crate) fn sni_port(name: &str) -> Option<u16> {
    let labels = name.strip_suffix(SNI_SUFFIX)?;
    let port = match PassthroughTarget::parse(name) {
        Some(_) => labels.rsplit('.').next()?,
        None => labels,
    };
    let port: u16 = port.parse().ok()?;
    (port > 0).then_some(port)
}

/// Returns the default algorithms with AES-128-GCM first, as in Envoy and Go. It is faster than
/// AES-256-GCM, and matches the strength of P-256 keys. A server follows its client's order.
fn mesh_provider() -> CryptoProvider {
    let mut provider = xds_api::runtime::crypto::provider();
    let suites = &mut provider.cipher_suites;
    suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// Creates a ticket key for one config, so that tickets do not outlive its certificate and roots.
fn ticketer() -> Result<Arc<dyn ProducesTickets>, TlsError> {
    rustls::crypto::aws_lc_rs::Ticketer::new().map_err(TlsError::Certificate)
}

/// Performs the client side of a handshake, and sends the target `port` in SNI. For a gateway,
/// `prefix` selects the endpoint.
pub async fn connect(
    deny: &DenyList,
    client: Arc<ClientConfig>,
    (prefix, port): (&str, u16),
    stream: TcpStream,
    timeout: Duration,
) -> Result<tokio_rustls::client::TlsStream<AbortableSocket>, TlsError> {
    let name = ServerName::try_from(format!("{prefix}{port}{SNI_SUFFIX}"));
    let name = name.map_err(|error| TlsError::Handshake(error.to_string()))?;
    let offered = client.alpn_protocols.clone();
    let connector = tokio_rustls::TlsConnector::from(client);
    let handshake = connector.connect_with(name, AbortableSocket::from(stream), |state| {
        state.set_buffer_limit(Some(TLS_BUFFER))
    });
    let tls = with_timeout(timeout, handshake).await?;
    let (socket, state) = tls.get_ref();
    // A server without ALPN support selects nothing, which would leave the protocol undefined.
    if !offered
        .iter()
        .any(|offered| state.alpn_protocol() == Some(offered))
    {
        return Err(TlsError::Protocol);
    }
    verify_peer(state, socket, deny)?;
    Ok(tls)
}

/// Waits for the first bytes of a server that sends first. In TLS 1.3, a client completes its
/// handshake before the server has verified it, and learns of a rejection only when it reads.
pub(crate) async fn confirm(
    tls: &mut tokio_rustls::client::TlsStream<AbortableSocket>,
    timeout: Duration,
) -> Result<(), TlsError> {
    if with_timeout(timeout, tls.fill_buf()).await?.is_empty() {
        return Err(TlsError::Handshake("the peer closed the connection".into()));
    }
    Ok(())
}

/// Returns whether a read failed because the server rejected this workload's certificate.
pub(crate) fn is_rejection(error: &std::io::Error) -> bool {
    use rustls::AlertDescription as Alert;
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(
        cause,
        Some(rustls::Error::AlertReceived(
            Alert::AccessDenied
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA
        ))
    )
}

/// Returns whether the session was resumed.
pub fn resumed(state: &CommonState) -> bool {
    state.handshake_kind() == Some(HandshakeKind::Resumed)
}

/// Returns the remaining validity of the peer's certificate. After that, the peer needs a new
/// handshake for further requests. Opaque connections stay open.
pub fn valid_for(state: &CommonState) -> Duration {
    let leaf = state.peer_certificates().and_then(<[_]>::first);
    leaf.map_or(Duration::ZERO, |leaf| {
        verify::remaining_validity(leaf, UnixTime::now())
    })
}

async fn with_timeout<T>(
    timeout: Duration,
    handshake: impl Future<Output = std::io::Result<T>>,
) -> Result<T, TlsError> {
    match tokio::time::timeout(timeout, handshake).await {
        Err(_) => Err(TlsError::TimedOut(timeout)),
        Ok(Err(error)) => Err(TlsError::Handshake(with_clock_advice(error).to_string())),
        Ok(Ok(stream)) => Ok(stream),
    }
}

/// Returns the peer's identity, unless its certificate is expired or revoked. Also covers resumed
/// sessions, which TLS does not verify again.
fn verify_peer(
    state: &CommonState,
    socket: &AbortableSocket,
    deny: &DenyList,
) -> Result<PeerIdentity, TlsError> {
    let leaf = state.peer_certificates().and_then(<[_]>::first);
    let leaf = leaf.ok_or_else(|| TlsError::Peer("the peer sent no certificate".to_owned()))?;
    if resumed(state) && valid_for(state).is_zero() {
        return Err(TlsError::Peer("the certificate has expired".to_owned()));
    }
    let peer = peer_identity(leaf).map_err(|error| TlsError::Peer(error.to_string()))?;
    deny.admit(leaf, &peer.id, socket)?;
    Ok(peer)
}

#[cfg(test)]
mod tests;
