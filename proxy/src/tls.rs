//! Mutual TLS between proxies: TLS 1.3 only, both sides prove SPIFFE ids, a client demands the one of its endpoint.

mod deny;
mod socket;
mod verify;

pub use deny::DenyList;
pub use socket::AbortableSocket;
pub use verify::peer_identity;

use crate::identity::SpiffeVerifier;
use crate::policy::PeerIdentity;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, CommonState, HandshakeKind, RootCertStore, ServerConfig};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use verify::ClientVerifier;

/// What is spoken over a connection, as ALPN names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alpn {
    /// `maille/1`: native to native.
    Native,
    /// Plain HTTP/2 of an Envoy or a gRPC program. The target port stands in SNI.
    Http2,
    /// Plain HTTP/1 of an Envoy.
    Http1,
    /// The bytes of one opaque connection.
    Opaque,
}

/// The revision of `maille/1` that two sidecars have negotiated by ALPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revision {
    /// `maille/1`, as the first release speaks it.
    Original,
    /// `maille/1.1`. The [`crate::wire`] module lists the differences.
    Current,
}

impl Revision {
    const CURRENT_ALPN: &[u8] = b"maille/1.1";

    /// Returns the revision of a connection between two sidecars.
    pub fn negotiated(state: &CommonState) -> Self {
        if state.alpn_protocol() == Some(Self::CURRENT_ALPN) {
            Self::Current
        } else {
            Self::Original
        }
    }
}

impl Alpn {
    /// Every form, the best first.
    const ALL: [Self; 4] = [Self::Native, Self::Http2, Self::Http1, Self::Opaque];

    /// Returns the ALPN identifiers, the best first.
    fn ids(self) -> &'static [&'static [u8]] {
        match self {
            Self::Native => &[Revision::CURRENT_ALPN, b"maille/1"],
            Self::Http2 => &[b"h2"],
            Self::Http1 => &[b"http/1.1"],
            Self::Opaque => &[b"maille-tcp"],
        }
    }

    fn offer(self) -> impl Iterator<Item = Vec<u8>> {
        self.ids().iter().map(|name| name.to_vec())
    }

    fn negotiated(state: &CommonState) -> Option<Self> {
        let protocol = state.alpn_protocol()?;
        Self::ALL
            .into_iter()
            .find(|alpn| alpn.ids().contains(&protocol))
    }
}

/// What SNI ends with; before it stands the target port.
const SNI_SUFFIX: &str = ".maille";
/// What a handshake may take at the accepting side. A busy machine and a slow link take a second, nobody takes ten.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Sessions kept for one endpoint: tickets are used once, and few connections are opened to one endpoint.
const SESSION_CACHE_SIZE: usize = 4;
/// A connection carries many streams, so a record holds as much as TLS allows.
const TLS_BUFFER: usize = 64 * 1024;

/// Why there is no TLS.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TlsError {
    /// The certificate or the key cannot be used.
    #[error("this workload's certificate is not usable")]
    Certificate(#[source] rustls::Error),
    /// The handshake failed.
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
    /// It took too long.
    #[error("TLS handshake timed out after {0:?}")]
    TimedOut(Duration),
    /// A resumed session whose certificate has ended meanwhile, or whose peer cannot be told.
    #[error("the peer's certificate is not valid: {0}")]
    Peer(String),
    /// It speaks something else.
    #[error("the peer does not support the requested protocol (ALPN)")]
    Protocol,
}

/// An accepted connection.
#[derive(Debug)]
pub struct AcceptedTls {
    /// What it runs on.
    pub tls: tokio_rustls::server::TlsStream<AbortableSocket>,
    /// Who called.
    pub peer: PeerIdentity,
    /// What is spoken.
    pub alpn: Alpn,
    /// The target port that SNI names. None: it names none; then only the native form can say.
    pub port: Option<u16>,
}

/// This workload's certificate and what it trusts, ready for handshakes. Made anew when either changes.
#[derive(Debug)]
pub struct TlsContext {
    identity: PeerIdentity,
    server: Arc<ServerConfig>,
    certificate: Arc<SingleCertAndKey>,
    roots: Arc<RootCertStore>,
    deny: Arc<DenyList>,
    provider: Arc<CryptoProvider>,
}

impl TlsContext {
    /// `chain`: the leaf first. `roots`: those of this workload's trust domain. `deny`: whom to refuse all the same; the same list before and after a renewal.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'static>,
        roots: RootCertStore,
        deny: Arc<DenyList>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let leaf = chain.first().ok_or(TlsError::Certificate(
            rustls::Error::NoCertificatesPresented,
        ))?;
        let identity = peer_identity(leaf).map_err(TlsError::Certificate)?;
        let key = provider
            .key_provider
            .load_private_key(key.clone_key())
            .map_err(TlsError::Certificate)?;
        let certificate = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
        let roots = Arc::new(roots);
        let verifier = ClientVerifier::new(roots.clone(), deny.clone(), &provider, &identity);
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::Certificate)?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(certificate.clone());
        server.alpn_protocols = Alpn::ALL.into_iter().flat_map(Alpn::offer).collect();
        server.ticketer = ticketer()?;
        Ok(Self {
            identity,
            server: Arc::new(server),
            certificate,
            roots,
            deny,
            provider,
        })
    }

    /// Whom it refuses.
    pub fn deny_list(&self) -> &DenyList {
        &self.deny
    }

    /// Who this workload is.
    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// A configuration for one endpoint: it demands `expected`, speaks `form` alone, and keeps that endpoint's sessions.
    pub fn client_config(
        &self,
        expected: &Arc<str>,
        alpn: Alpn,
    ) -> Result<Arc<ClientConfig>, TlsError> {
        let (roots, expected) = (self.roots.clone(), expected.clone());
        let verifier = SpiffeVerifier::new(roots, expected, &self.provider);
        let mut client = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(TlsError::Certificate)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(self.certificate.clone());
        client.alpn_protocols = alpn.offer().collect();
        client.resumption = Resumption::in_memory_sessions(SESSION_CACHE_SIZE);
        Ok(Arc::new(client))
    }

    /// The accepting side of a handshake: who called, for which port, and how it speaks.
    pub async fn accept(&self, stream: TcpStream) -> Result<AcceptedTls, TlsError> {
        let acceptor = tokio_rustls::TlsAcceptor::from(self.server.clone());
        let handshake = acceptor.accept_with(AbortableSocket::new(stream), |state| {
            state.set_buffer_limit(Some(TLS_BUFFER))
        });
        verify_accepted(
            with_timeout(HANDSHAKE_TIMEOUT, handshake).await?,
            &self.deny,
        )
    }

    /// The same for a peer whose first words have been read.
    pub async fn finish_accept(&self, pending: PendingHandshake) -> Result<AcceptedTls, TlsError> {
        let config = self.server.clone();
        let handshake = pending
            .start
            .into_stream_with(config, |state| state.set_buffer_limit(Some(TLS_BUFFER)));
        verify_accepted(
            with_timeout(HANDSHAKE_TIMEOUT, handshake).await?,
            &self.deny,
        )
    }
}

fn verify_accepted(
    tls: tokio_rustls::server::TlsStream<AbortableSocket>,
    deny: &DenyList,
) -> Result<AcceptedTls, TlsError> {
    let (socket, state) = tls.get_ref();
    let alpn = Alpn::negotiated(state).ok_or(TlsError::Protocol)?;
    let (peer, port) = (
        verify_peer(state, socket, deny)?,
        state.server_name().and_then(sni_port),
    );
    Ok(AcceptedTls {
        tls,
        peer,
        alpn,
        port,
    })
}

/// What a peer has said before it was answered: for which port it comes, so that the certificate can be chosen.
pub struct PendingHandshake {
    start: StartHandshake<AbortableSocket>,
    /// The target port that SNI names.
    pub port: Option<u16>,
}

impl std::fmt::Debug for PendingHandshake {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Greeting")
            .field("port", &self.port)
            .finish_non_exhaustive()
    }
}

/// Reads what a peer says first.
pub async fn read_client_hello(stream: TcpStream) -> Result<PendingHandshake, TlsError> {
    let reading = LazyConfigAcceptor::new(Acceptor::default(), AbortableSocket::new(stream));
    let start = with_timeout(HANDSHAKE_TIMEOUT, reading).await?;
    let port = start.client_hello().server_name().and_then(sni_port);
    Ok(PendingHandshake { start, port })
}

/// The port in `8080.maille`.
fn sni_port(name: &str) -> Option<u16> {
    let port: u16 = name.strip_suffix(SNI_SUFFIX)?.parse().ok()?;
    (port > 0).then_some(port)
}

/// Tickets that only this configuration can read: they end with the certificate and the roots they were made under.
fn ticketer() -> Result<Arc<dyn ProducesTickets>, TlsError> {
    rustls::crypto::aws_lc_rs::Ticketer::new().map_err(TlsError::Certificate)
}

/// The calling side of a handshake. `port` is the target port that SNI names.
pub async fn connect(
    deny: &DenyList,
    client: Arc<ClientConfig>,
    port: u16,
    stream: TcpStream,
    timeout: Duration,
) -> Result<tokio_rustls::client::TlsStream<AbortableSocket>, TlsError> {
    let name = ServerName::try_from(format!("{port}{SNI_SUFFIX}"))
        .expect("a number and `.maille` are a valid host name");
    let offered = client.alpn_protocols.clone();
    let connector = tokio_rustls::TlsConnector::from(client);
    let handshake = connector.connect_with(name, AbortableSocket::new(stream), |state| {
        state.set_buffer_limit(Some(TLS_BUFFER))
    });
    let tls = with_timeout(timeout, handshake).await?;
    let (socket, state) = tls.get_ref();
    // A server that knows no ALPN agrees to nothing, and would be spoken to in a form that nobody has named.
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
pub async fn confirm(
    tls: &mut tokio_rustls::client::TlsStream<AbortableSocket>,
    timeout: Duration,
) -> Result<(), TlsError> {
    if with_timeout(timeout, tls.fill_buf()).await?.is_empty() {
        return Err(TlsError::Handshake("the peer closed the connection".into()));
    }
    Ok(())
}

/// Returns whether a read failed because the server rejected this workload's certificate.
pub fn is_rejection(error: &std::io::Error) -> bool {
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

/// Whether the session was resumed.
pub fn resumed(state: &CommonState) -> bool {
    state.handshake_kind() == Some(HandshakeKind::Resumed)
}

/// How long the peer's certificate is still good for. After that it has to prove itself anew before it asks for more; the bytes of
/// an opaque connection go on.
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
        Ok(Err(error)) => Err(TlsError::Handshake(error.to_string())),
        Ok(Ok(stream)) => Ok(stream),
    }
}

/// What holds for full and resumed sessions alike: the peer, and that its certificate has neither ended nor been revoked. A
/// resumed session is not verified again by TLS itself.
fn verify_peer(
    state: &CommonState,
    socket: &AbortableSocket,
    deny: &DenyList,
) -> Result<PeerIdentity, TlsError> {
    let leaf = state.peer_certificates().and_then(<[_]>::first);
    let leaf = leaf.ok_or_else(|| TlsError::Peer("the peer sent no certificate".to_owned()))?;
    if resumed(state) {
        verify::check_not_expired(leaf, UnixTime::now()).map_err(TlsError::Peer)?;
    }
    let peer = peer_identity(leaf).map_err(|error| TlsError::Peer(error.to_string()))?;
    deny.admit(leaf, &peer.id, socket)?;
    Ok(peer)
}

#[cfg(test)]
mod tests;
