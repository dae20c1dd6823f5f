//! The TLS acceptor: limits concurrent handshakes and the connection rate, and attaches the
//! caller's certificate to each request.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Extensions;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tracing::{debug, warn};

use super::handshake_limit::{HandshakeLimiter, HandshakePermit};
use super::handshake_queue::{HandshakePriority, HandshakeQueue};
use super::trust_watch::ConnectionTrust;
use crate::security::pki;
use crate::security::pki::CertificateInfo;
use crate::util::backlog::Backlog;
use crate::util::rate_limit::Rate;
use crate::util::supervise::Stage;

/// Timeout from accept to the end of the handshake, including the wait for a slot. Even an
/// intercontinental peer needs well under a second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a handshake holds its slot. A slower one is waiting for its client and uses no CPU, so
/// it continues without a slot.
const SLOT_TIME: Duration = Duration::from_millis(500);
/// Established connections that may wait for the server to take them.
const READY_QUEUE: usize = 16;
/// Delay after a failed accept (usually out of file descriptors), to avoid a busy loop.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Limits on incoming connections.
#[derive(Debug, Clone, Copy)]
pub struct AcceptLimits {
    /// Concurrent handshakes. Each costs CPU, and ten thousand would starve everything else.
    pub handshakes: usize,
    /// The sustained rate of handshakes.
    pub per_second: u32,
    /// The burst of handshakes allowed after an idle period.
    pub burst: u32,
}

impl AcceptLimits {
    /// Returns the rate limit for new connections. A rate or burst of 0 counts as 1.
    fn rate(self) -> Rate {
        let interval = Duration::from_secs(1) / self.per_second.max(1);
        Rate::new(self.burst.max(1), interval)
    }
}

/// The client of a connection. Stored in the extensions of every request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub remote: Option<SocketAddr>,
    /// The parsed leaf certificate.
    pub leaf: Option<Arc<CertificateInfo>>,
    /// The peer's UID on a Unix socket.
    pub local_user: Option<u32>,
}

impl Caller {
    /// Creates the caller of a Unix socket, from the UID that the kernel reports.
    pub fn local(user: u32) -> Self {
        Self {
            remote: None,
            leaf: None,
            local_user: Some(user),
        }
    }

    /// Returns the client certificate from a request's extensions.
    pub fn leaf_from(extensions: &Extensions) -> Option<&CertificateInfo> {
        extensions.get::<Self>()?.leaf.as_deref()
    }

    /// Describes the caller's authenticated identity and address, for logs.
    pub(crate) fn describe(&self) -> String {
        let name = match (self.spiffe_id(), &self.leaf, self.local_user) {
            (Some(id), _, _) => id.to_owned(),
            (None, Some(leaf), _) => {
                format!("the holder of a certificate for {}", leaf.common_name)
            }
            (None, None, Some(user)) => format!("local user {user}"),
            (None, None, None) => "an anonymous client".to_owned(),
        };
        match self.remote {
            Some(remote) => format!("{name} at {remote}"),
            None => name,
        }
    }

    /// Returns the client's authenticated SPIFFE ID.
    pub fn spiffe_id(&self) -> Option<&str> {
        self.leaf.as_deref().and_then(CertificateInfo::spiffe_id)
    }
}

/// An accepted TLS connection.
#[derive(Debug)]
pub struct TlsConnection {
    io: TlsStream<TcpStream>,
    pub(super) caller: Caller,
    pub(super) trust: Option<ConnectionTrust>,
}

impl TlsConnection {
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }
}

impl Connected for TlsConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

/// Returns a stream of accepted connections, which ends when the stage stops.
pub fn accept(
    stage: &Stage,
    name: &'static str,
    listener: TcpListener,
    config: Arc<ServerConfig>,
    limits: AcceptLimits,
) -> ReceiverStream<io::Result<TlsConnection>> {
    accept_throttled(
        stage,
        name,
        listener,
        config,
        limits,
        || Duration::ZERO,
        None,
    )
}

/// Like [`accept`]. `throttle` returns the current minimum of the time between two handshakes, and
/// `backlog` counts the waiting connections.
pub fn accept_throttled(
    stage: &Stage,
    name: &'static str,
    listener: TcpListener,
    config: Arc<ServerConfig>,
    limits: AcceptLimits,
    throttle: impl Fn() -> Duration + Send + 'static,
    backlog: Option<&'static Backlog>,
) -> ReceiverStream<io::Result<TlsConnection>> {
    let (ready, connections) = mpsc::channel(READY_QUEUE);
    let acceptor = TlsAcceptor::from(config);
    let queue = Arc::new(HandshakeQueue::new(backlog));
    let limiter = match backlog {
        Some(_) => HandshakeLimiter::for_proxies(name),
        None => HandshakeLimiter::new(name),
    };
    let task = run(
        stage.clone(),
        name,
        listener,
        limiter,
        acceptor,
        queue.clone(),
        ready,
    );
    stage.spawn_until_stopped(&format!("{name} handshakes"), async move {
        queue
            .dispatch(limits.handshakes, limits.rate(), throttle)
            .await;
    });
    stage.spawn_until_stopped(&format!("{name} accept"), task);
    ReceiverStream::new(connections)
}

async fn run(
    stage: Stage,
    name: &'static str,
    listener: TcpListener,
    limiter: HandshakeLimiter,
    acceptor: TlsAcceptor,
    queue: Arc<HandshakeQueue>,
    ready: mpsc::Sender<io::Result<TlsConnection>>,
) {
    let stopping = stage.stopping();
    loop {
        let reservation = limiter.reserve().await;
        let (socket, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(failure) => {
                warn!(port = name, %failure, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(permit) = limiter.admit(reservation, remote.ip()) else {
            continue;
        };
        let (acceptor, ready, stopping) = (acceptor.clone(), ready.clone(), stopping.clone());
        let queue = Arc::clone(&queue);
        stage.spawn("handshake", async move {
            let result = tokio::select! {
                () = stopping.cancelled() => return,
                result = handshake(acceptor, &queue, permit, socket, remote) => result,
            };
            match result {
                // An error means that the server has stopped taking connections.
                Ok(connection) => drop(ready.send(Ok(connection)).await),
                Err(failure) => debug!(port = name, %remote, %failure, "TLS handshake failed"),
            }
        });
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    queue: &HandshakeQueue,
    permit: HandshakePermit,
    socket: TcpStream,
    remote: SocketAddr,
) -> io::Result<TlsConnection> {
    socket.set_nodelay(true)?;
    let negotiate = async {
        // Take no slot until the client sends data. Scanners, pre-connecting load balancers and
        // paths that drop large packets never do.
        if socket.peek(&mut [0]).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let priority = HandshakePriority::peek(&socket).await?;
        let slot = tokio::select! {
            biased;
            // This interest ignores the unread ClientHello, but reports a close.
            _ = socket.ready(Interest::PRIORITY) => return Err(io::ErrorKind::UnexpectedEof.into()),
            slot = queue.slot(priority) => slot,
        };
        // Boxed, so that the thousands of waiting tasks need no space for it.
        let mut accepting = Box::pin(acceptor.accept(socket));
        match tokio::time::timeout(SLOT_TIME, accepting.as_mut()).await {
            Ok(result) => result,
            Err(_) => {
                drop(slot);
                accepting.await
            }
        }
    };
    let io = tokio::time::timeout(HANDSHAKE_TIMEOUT, negotiate).await??;
    drop(permit);
    let (_, session) = io.get_ref();
    let chain = session.peer_certificates().unwrap_or_default();
    let leaf = match chain.first() {
        Some(leaf) => Some(Arc::new(pki::parse(leaf).map_err(io::Error::other)?)),
        None => None,
    };
    Ok(TlsConnection {
        io,
        trust: None,
        caller: Caller {
            remote: Some(remote),
            leaf,
            local_user: None,
        },
    })
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, trust, .. } = &mut *self;
        if let Some(trust) = trust {
            trust.verify(cx, io.get_ref().1.peer_certificates().unwrap_or_default())?;
        }
        Pin::new(io).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::StreamExt;
    use rustls::{ClientConfig, RootCertStore};
    use rustls_pki_types::ServerName;
    use tokio::io::AsyncWriteExt;
    use tokio_rustls::TlsConnector;

    use std::time::Instant;

    use super::*;
    use crate::security::pki::{CertificatePurpose, P256Key, SubjectNames, Validity};
    use crate::security::tls::{RotatingCertificate, VERSIONS, provider};
    use crate::util::rate_limit::TokenBucket;
    use crate::util::supervise::Supervisor;

    /// Returns configs for a server named `server` and a client that trusts it.
    pub(in crate::security::tls) fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
        let names = |name: &str| SubjectNames {
            common_name: name.to_owned(),
            dns: vec![name.to_owned()],
            ..SubjectNames::default()
        };
        let validity = Validity {
            not_before: 0,
            not_after: i64::from(u32::MAX),
        };
        let (root_key, key) = (P256Key::generate().unwrap(), P256Key::generate().unwrap());
        let root = pki::self_signed(&names("root"), validity, &root_key).unwrap();
        let server = names("server");
        let leaf = pki::issue(
            &server,
            CertificatePurpose::Leaf,
            validity,
            &key,
            &root,
            &root_key,
        )
        .unwrap();
        let certificate = RotatingCertificate::empty();
        certificate.set(vec![leaf], key);
        let mut roots = RootCertStore::empty();
        roots.add(root).unwrap();
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(certificate);
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        (Arc::new(server), Arc::new(client))
    }

    /// Checks that a client gets the only slot after earlier clients have sent `prefix` and
    /// stalled.
    async fn check(prefix: &[u8]) {
        let (server, client) = configs();
        let mut supervisor = Supervisor::new();
        let stage = supervisor.stage("port");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = AcceptLimits {
            handshakes: 1,
            per_second: 100,
            burst: 100,
        };
        let mut connections = accept(&stage, "test", listener, server, limits);
        let mut stalled = Vec::new();
        for _ in 0..3 {
            let mut socket = TcpStream::connect(address).await.unwrap();
            socket.write_all(prefix).await.unwrap();
            stalled.push(socket);
        }
        let connect = async {
            let socket = TcpStream::connect(address).await?;
            let name = ServerName::try_from("server").unwrap();
            TlsConnector::from(client).connect(name, socket).await
        };
        let both = async { tokio::join!(connect, connections.next()) };
        let (connected, accepted) = tokio::time::timeout(HANDSHAKE_TIMEOUT / 2, both)
            .await
            .expect("the stalled clients hold the slot");
        connected.unwrap();
        accepted.unwrap().unwrap();
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn idle_connections_take_no_handshake_slot() {
        check(b"").await;
    }

    #[tokio::test]
    async fn stalled_handshakes_release_their_slot() {
        // The first byte of every TLS handshake.
        check(b"\x16").await;
    }

    #[test]
    fn limits_convert_to_a_burst_then_the_rate() {
        let delays = |per_second, burst| {
            let limits = AcceptLimits {
                handshakes: 1,
                per_second,
                burst,
            };
            let (mut bucket, now) = (TokenBucket::default(), Instant::now());
            [(); 5].map(|()| bucket.reserve(limits.rate(), now).as_millis())
        };
        assert_eq!([0, 0, 0, 100, 200], delays(10, 3));
        assert_eq!([0, 1000, 2000, 3000, 4000], delays(0, 0));
    }
}
