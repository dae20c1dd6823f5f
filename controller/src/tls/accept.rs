//! Accepting TLS connections: bounded handshakes, a rate, and the caller's certificate beside each request.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Extensions;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tracing::{debug, warn};

use super::handshake_limit::{HandshakeLimiter, HandshakePermit};
use crate::pki::{self, CertificateInfo};
use crate::supervise::Stage;

/// How long a client may take from the accept to the end of its handshake, the wait for a slot included. A peer across an
/// ocean needs well under a second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a handshake keeps its slot. One that takes longer waits for its client: that costs no CPU, and it goes on without.
const SLOT_TIME: Duration = Duration::from_millis(500);
/// Connections that have shaken hands and wait for the server to take them.
const READY_QUEUE: usize = 16;
/// After a failed accept (no file descriptors, most likely): without a pause it would spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How many connections may come.
#[derive(Debug, Clone, Copy)]
pub struct AcceptLimits {
    /// Handshakes at once: each costs CPU, and ten thousand at once would starve everything else.
    pub handshakes: usize,
    /// New connections a second, on the long run.
    pub per_second: u32,
    /// New connections that may come at once after a quiet time.
    pub burst: u32,
}

/// Who is at the other end. Stands in the extensions of every request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Where the connection comes from.
    pub remote: Option<SocketAddr>,
    /// The client's certificates, the leaf first; empty where it presented none.
    pub chain: Arc<[CertificateDer<'static>]>,
    /// What the leaf says.
    pub leaf: Option<Arc<CertificateInfo>>,
    /// The user at the other end of a local socket.
    pub local_user: Option<u32>,
}

impl Caller {
    /// Somebody at a local socket, by the kernel's word.
    pub fn local(user: u32) -> Self {
        Self {
            remote: None,
            chain: Arc::from([]),
            leaf: None,
            local_user: Some(user),
        }
    }

    /// What the certificate says with which a request came, by its extensions.
    pub fn leaf_from(extensions: &Extensions) -> Option<&CertificateInfo> {
        extensions.get::<Self>()?.leaf.as_deref()
    }

    /// Who it is, for the log: the name proved, and where from.
    pub fn describe(&self) -> String {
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

    /// The SPIFFE id that the client proved.
    pub fn spiffe_id(&self) -> Option<&str> {
        self.leaf.as_deref().and_then(CertificateInfo::spiffe_id)
    }
}

/// One accepted connection.
#[derive(Debug)]
pub struct TlsConnection {
    io: TlsStream<TcpStream>,
    pub(super) caller: Caller,
}

impl TlsConnection {
    /// Who is at the other end.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

impl Connected for TlsConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

/// Accepts until the stage stops. The stream ends then.
pub fn accept(
    stage: &Stage,
    name: &'static str,
    listener: TcpListener,
    config: Arc<ServerConfig>,
    limits: AcceptLimits,
) -> ReceiverStream<io::Result<TlsConnection>> {
    let (ready, connections) = mpsc::channel(READY_QUEUE);
    let task = run(
        stage.clone(),
        name,
        listener,
        TlsAcceptor::from(config),
        limits,
        ready,
    );
    stage.spawn_critical(&format!("{name} accept"), task);
    ReceiverStream::new(connections)
}

async fn run(
    stage: Stage,
    name: &'static str,
    listener: TcpListener,
    acceptor: TlsAcceptor,
    limits: AcceptLimits,
    ready: mpsc::Sender<io::Result<TlsConnection>>,
) {
    let limiter = HandshakeLimiter::new(name);
    let slots = Arc::new(Semaphore::new(limits.handshakes));
    let mut bucket = TokenBucket::new(limits);
    let stopping = stage.stopping();
    loop {
        let next = async {
            bucket.acquire().await;
            (limiter.reserve().await, listener.accept().await)
        };
        let (reservation, accepted) = tokio::select! {
            () = stopping.cancelled() => return,
            next = next => next,
        };
        let (socket, remote) = match accepted {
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
        let slots = Arc::clone(&slots);
        stage.spawn("handshake", async move {
            let result = tokio::select! {
                () = stopping.cancelled() => return,
                result = handshake(acceptor, &slots, permit, socket, remote) => result,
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
    slots: &Semaphore,
    permit: HandshakePermit,
    socket: TcpStream,
    remote: SocketAddr,
) -> io::Result<TlsConnection> {
    socket.set_nodelay(true)?;
    let negotiate = async {
        // Who says nothing takes no slot: a scanner, a balancer that connects in advance, a path that loses large packets.
        if socket.peek(&mut [0]).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let slot = slots
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let mut accepting = pin!(acceptor.accept(socket));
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
    let chain: Arc<[CertificateDer<'static>]> = io
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .into();
    let leaf = match chain.first() {
        Some(leaf) => Some(Arc::new(pki::parse(leaf).map_err(io::Error::other)?)),
        None => None,
    };
    Ok(TlsConnection {
        io,
        caller: Caller {
            remote: Some(remote),
            chain,
            leaf,
            local_user: None,
        },
    })
}

/// A token bucket over the clock.
struct TokenBucket {
    per_second: f64,
    burst: f64,
    tokens: f64,
    updated_at: Instant,
}

impl TokenBucket {
    fn new(limits: AcceptLimits) -> Self {
        let burst = f64::from(limits.burst.max(1));
        Self {
            per_second: f64::from(limits.per_second.max(1)),
            burst,
            tokens: burst,
            updated_at: Instant::now(),
        }
    }

    /// How long to wait for the next token at `now`, taking it.
    fn delay(&mut self, now: Instant) -> Duration {
        let elapsed = now.duration_since(self.updated_at).as_secs_f64();
        self.tokens = (self.tokens + elapsed * self.per_second).min(self.burst) - 1.0;
        self.updated_at = now;
        Duration::from_secs_f64((-self.tokens / self.per_second).max(0.0))
    }

    async fn acquire(&mut self) {
        let delay = self.delay(Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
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

    use super::*;
    use crate::pki::{CertificatePurpose, P256Key, SubjectNames, Validity};
    use crate::supervise::Supervisor;
    use crate::tls::{RotatingCertificate, VERSIONS, provider};

    /// A server called `server`, and a client that trusts it.
    pub(in crate::tls) fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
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

    /// There is one slot. A client gets through although others came before it that have said this and no more.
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
            .expect("the silent ones hold the slot");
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
        // How every handshake begins.
        check(b"\x16").await;
    }

    #[tokio::test]
    async fn token_bucket_allows_a_burst_then_the_rate() {
        let mut bucket = TokenBucket::new(AcceptLimits {
            handshakes: 1,
            per_second: 10,
            burst: 3,
        });
        let now = bucket.updated_at;
        let delays: Vec<u128> = (0..5).map(|_| bucket.delay(now).as_millis()).collect();
        assert_eq!(vec![0, 0, 0, 100, 200], delays);
        assert_eq!(0, bucket.delay(now + Duration::from_secs(1)).as_millis());
    }
}
