//! The HTTP/2 connection pool for one address. Connections open on demand and are shared by all
//! streams. A distant sidecar gets several, among which `placement` chooses.

mod crowding;

use super::connection::{Connection, ServerKind, StreamLease};
use super::connector::{ConnectionLifetime, MtlsConnector};
use super::external::{ExternalConnector, ExternalStream};
use super::peer::{Peer, TcpPath};
use super::placement::{StreamUse, place};
use crate::delivery::Delivery;
use crate::tls::TlsError;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proxy_core::config::HttpLimits;
use proxy_core::util::net::{ConnectError, Dialer};
use proxy_core::util::supervise::Tasks;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::Instant;

/// The pool size limit. At 256 streams each, this is more WebSockets than a worker can carry.
const MAX_CONNECTIONS: usize = 1_024;
/// The pool size up to which connections are added only to keep streams apart.
const MAX_SPREAD: usize = 8;
/// The limit on such connections in the process, including retired ones that still have streams.
/// Each has its own buffers.
const MAX_TOTAL_SPREAD: usize = 64;
static SPREAD_BUDGET: Semaphore = Semaphore::const_new(MAX_TOTAL_SPREAD);
/// The interval between failed attempts to add such a connection.
const SPREAD_BACKOFF: Duration = Duration::from_secs(5);
/// How long a tunnel waits for such a connection: three round trips between continents.
const SPREAD_TIMEOUT: Duration = Duration::from_millis(500);
/// The rest of a timeout that is worth another connection attempt.
const MIN_REDIAL_TIME: Duration = Duration::from_secs(1);
/// The connections that a stream tries. After a server's GOAWAY, each turns out to be closing.
pub(crate) const MAX_LEASE_ATTEMPTS: usize = MAX_SPREAD + 3;

/// An error in opening a stream.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// The TCP connection failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The TLS handshake failed. There is never a fallback to plaintext.
    #[error("TLS handshake with {address} failed")]
    Tls {
        /// The peer's address.
        address: SocketAddr,
        /// The TLS error.
        #[source]
        cause: TlsError,
    },
    /// This workload has no certificate yet, or it has expired.
    #[error("this workload has no valid certificate")]
    NoCertificate,
    /// The HTTP/2 handshake failed.
    #[error("HTTP/2 handshake with {address} failed: {reason}")]
    Http2 {
        /// The peer's address.
        address: SocketAddr,
        /// The HTTP/2 error.
        reason: String,
    },
    /// The connection under a gateway's TLS to a backend failed.
    #[error("cannot reach the backend: {0}")]
    Backend(String),
    /// All connections are full.
    #[error("all {MAX_CONNECTIONS} connections to this endpoint have reached their stream limit")]
    Full,
}

/// A connector that a higher layer provides, such as TLS inside a tunnel. `T` is the connection.
pub trait Dial<T>: std::fmt::Debug + Send + Sync {
    /// Opens a connection. `timeout` applies to each step separately.
    fn dial(&self, timeout: Duration) -> BoxFuture<'_, Result<T, DialError>>;
}

/// A pool of HTTP/2 connections to one address.
#[derive(Debug)]
pub struct Http2Pool {
    connector: Connector,
    limits: HttpLimits,
    tasks: Tasks,
    connections: Mutex<Vec<PoolEntry>>,
    /// Serializes connection attempts, and holds the last one if it failed.
    connect_lock: Arc<tokio::sync::Mutex<Option<FailedDial>>>,
    /// Held while a connection is added to keep streams apart, and during the backoff. A stream
    /// without any connection does not wait for it. True if the last attempt failed.
    spread_lock: Arc<tokio::sync::Mutex<bool>>,
    /// Whether the last connection attempt reached a sidecar.
    has_reached_sidecar: AtomicBool,
    /// The end of the period in which streams share crowded connections.
    shares_until: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct FailedDial {
    at: Instant,
    has_timed_out: bool,
    error: DialError,
}

#[derive(Debug)]
struct PoolEntry {
    connection: Arc<Connection>,
    /// Set for mTLS.
    lifetime: Option<Arc<ConnectionLifetime>>,
}

#[derive(Debug)]
enum Connector {
    Plain(Dialer),
    Mtls(MtlsConnector),
    External(ExternalConnector),
    Custom(Arc<dyn Dial<Arc<Connection>>>),
}

impl Http2Pool {
    /// Creates a pool for a meshed endpoint.
    pub fn mtls(mtls: MtlsConnector, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Self::new(Connector::Mtls(mtls), limits, tasks)
    }

    /// Creates a pool for an application, or for an endpoint outside the mesh.
    pub(crate) fn plain(dialer: Dialer, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Self::new(Connector::Plain(dialer), limits, tasks)
    }

    /// Creates a pool for one host of an external service.
    pub(crate) fn external(
        connector: ExternalConnector,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Arc<Self> {
        Self::new(Connector::External(connector), limits, tasks)
    }

    /// Creates a pool whose connections `connector` opens.
    pub fn custom(
        connector: Arc<dyn Dial<Arc<Connection>>>,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Arc<Self> {
        Self::new(Connector::Custom(connector), limits, tasks)
    }

    fn new(connector: Connector, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            connector,
            limits,
            tasks,
            connections: Mutex::default(),
            connect_lock: Arc::default(),
            spread_lock: Arc::default(),
            has_reached_sidecar: AtomicBool::new(false),
            shares_until: Mutex::default(),
        })
    }

    /// Returns whether the last connection attempt reached a sidecar.
    pub fn has_reached_sidecar(&self) -> bool {
        self.has_reached_sidecar.load(Relaxed)
    }

    /// Returns the limits of its connections.
    pub(crate) fn limits(&self) -> HttpLimits {
        self.limits
    }

    /// Reserves a stream, and connects if necessary. `timeout` applies to TCP and to TLS
    /// separately.
    pub(crate) async fn lease(
        self: &Arc<Self>,
        timeout: Duration,
    ) -> Result<StreamLease, DialError> {
        match self.try_lease(timeout) {
            Some(lease) => Ok(lease),
            // Boxed, so that the slow path does not enlarge every request's future.
            None => Box::pin(self.lease_slow(timeout)).await,
        }
    }

    /// Like [`Self::lease`], but waits briefly if the tunnel can get a connection of its own.
    pub(crate) async fn lease_tunnel(
        self: &Arc<Self>,
        timeout: Duration,
    ) -> Result<StreamLease, DialError> {
        let mut reserved = self.reserve(StreamUse::Tunnel);
        if matches!(reserved, Some((_, true)))
            // Tunnels leave half of the budget to requests.
            && SPREAD_BUDGET.available_permits() > MAX_TOTAL_SPREAD / 2
            && let Some(opening) = self.spread(timeout)
        {
            drop(reserved);
            if let Ok(Ok(lease)) = tokio::time::timeout(SPREAD_TIMEOUT.min(timeout), opening).await
            {
                return Ok(lease);
            }
            // The first choice may have been retired meanwhile.
            reserved = self.reserve(StreamUse::Tunnel);
        }
        match reserved {
            Some((lease, _)) => Ok(lease),
            None => Box::pin(self.lease_slow(timeout)).await,
        }
    }

    /// Adds a connection in the background, unless one is being added or there are enough. Returns
    /// a receiver for its first stream, unless the previous attempt failed.
    fn spread(self: &Arc<Self>, timeout: Duration) -> Option<oneshot::Receiver<StreamLease>> {
        if self.connections().len() >= MAX_SPREAD {
            return None;
        }
        let mut has_failed = self.spread_lock.clone().try_lock_owned().ok()?;
        let permit = SPREAD_BUDGET.try_acquire().ok()?;
        let (pool, (sender, receiver)) = (self.clone(), oneshot::channel());
        let receiver = (!*has_failed).then_some(receiver);
        self.tasks.spawn(async move {
            let opened = pool.open(timeout, Some(permit)).await;
            *has_failed = opened.is_err();
            match opened {
                Ok(lease) => drop(sender.send(lease)),
                Err(error) => {
                    tracing::debug!(%error, "cannot add a connection; sharing the open ones");
                    drop((pool, sender));
                    tokio::time::sleep(SPREAD_BACKOFF).await;
                }
            }
        });
        receiver
    }

    async fn lease_slow(self: &Arc<Self>, mut timeout: Duration) -> Result<StreamLease, DialError> {
        let started = Instant::now();
        let mut last_failure = self.connect_lock.clone().lock_owned().await;
        if let Some(lease) = self.try_lease(timeout) {
            return Ok(lease);
        }
        if let Some(lease) = self.lease_beside_crowded(timeout).await {
            return Ok(lease);
        }
        // Share a failed attempt's error with its waiters, or each would dial a dead address in
        // turn. One that joined late still gets the rest of its own timeout.
        if let Some(failure) = last_failure
            .as_ref()
            .filter(|failure| failure.at >= started)
        {
            timeout = timeout.saturating_sub(started.elapsed());
            if !failure.has_timed_out || timeout < MIN_REDIAL_TIME {
                return Err(failure.error.clone());
            }
        }
        let (sender, receiver) = oneshot::channel();
        let pool = self.clone();
        // The attempt outlives its caller. Otherwise, requests with a timeout shorter than a
        // handshake would never get a connection.
        self.tasks.spawn(async move {
            let dialled = Instant::now();
            let opened = pool.open(timeout, None).await;
            let error = opened.as_ref().err();
            if error.is_some() {
                pool.has_reached_sidecar.store(false, Relaxed);
            }
            *last_failure = error.map(|error| FailedDial {
                at: Instant::now(),
                has_timed_out: dialled.elapsed() >= timeout,
                error: error.clone(),
            });
            sender.send(opened).ok();
        });
        let gone = ConnectError::Closed(io::ErrorKind::Interrupted);
        receiver.await.unwrap_or_else(|_| Err(gone.into()))
    }

    /// Reserves a stream on an existing connection. If all carry bulk transfers, also opens
    /// another for later requests, with this `timeout`.
    pub(crate) fn try_lease(self: &Arc<Self>, timeout: Duration) -> Option<StreamLease> {
        let (lease, is_contended) = self.reserve(StreamUse::Request)?;
        if is_contended {
            self.spread(timeout);
        }
        Some(lease)
    }

    /// Returns a stream on an existing connection, and whether a new connection would be better.
    fn reserve(&self, stream: StreamUse) -> Option<(StreamLease, bool)> {
        let is_current = |entry: &PoolEntry| match (&self.connector, &entry.lifetime) {
            (Connector::Mtls(mtls), Some(lifetime)) => mtls.is_current(lifetime),
            _ => true,
        };
        let mut connections = self.connections();
        // The open streams of an evicted connection keep it alive.
        connections.retain(|entry| !entry.connection.closed() && is_current(entry));
        if self.avoids_crowding() {
            return Some((self.lease_uncrowded(&connections)?, false));
        }
        let mut open = connections.iter().map(|entry| &entry.connection);
        if open.clone().all(|it| it.bulk.get().is_none()) {
            return Some((open.find_map(Connection::lease)?, false));
        }
        let now = Instant::now();
        let placement = place(&Vec::from_iter(open.map(|it| it.usage(now))), stream)?;
        let lease = connections[placement.index].connection.lease()?;
        Some((lease, placement.is_contended))
    }

    fn connections(&self) -> parking_lot::MutexGuard<'_, Vec<PoolEntry>> {
        self.connections.lock()
    }

    async fn open(
        &self,
        timeout: Duration,
        permit: Option<SemaphorePermit<'static>>,
    ) -> Result<StreamLease, DialError> {
        let entry = self.connect(timeout).await?;
        *entry.connection.permit.lock() = permit;
        self.insert(entry)
    }

    /// Adds a connection to the pool, and reserves its first stream.
    fn insert(&self, entry: PoolEntry) -> Result<StreamLease, DialError> {
        let lease = entry.connection.lease().ok_or(DialError::Full)?;
        self.connections().push(entry);
        Ok(lease)
    }

    async fn connect(&self, timeout: Duration) -> Result<PoolEntry, DialError> {
        if self.connections().len() >= MAX_CONNECTIONS {
            return Err(DialError::Full);
        }
        let handshake_error = |address: SocketAddr| {
            move |error: h2::Error| DialError::Http2 {
                address,
                reason: error.to_string(),
            }
        };
        let delivery = Arc::<Delivery>::default();
        let (connection, lifetime) = match &self.connector {
            Connector::Plain(dialer) => {
                let stream = dialer.connect(timeout).await?;
                let address = stream
                    .peer_addr()
                    .map_err(|error| ConnectError::Closed(error.kind()))?;
                let path = TcpPath::of(&stream);
                let server = ServerKind::Other;
                let stream = delivery.track(stream, |socket| Some(socket));
                let opened =
                    Connection::open_on_path(stream, path, server, &self.limits, &self.tasks).await;
                (opened.map_err(handshake_error(address))?, None)
            }
            Connector::External(connector) => {
                let (stream, address) = connector.dial(timeout).await?;
                let (server, limits, tasks) = (ServerKind::Other, &self.limits, &self.tasks);
                let opened = match stream {
                    ExternalStream::Plain(io) => {
                        let io = delivery.track(io, |socket| Some(socket));
                        Connection::open(io, server, limits, tasks).await
                    }
                    ExternalStream::Tls(io) => {
                        let io = delivery.track(*io, |tls| Some(tls.get_ref().0.get_ref()));
                        Connection::open(io, server, limits, tasks).await
                    }
                };
                (opened.map_err(handshake_error(address))?, None)
            }
            Connector::Custom(connector) => (connector.dial(timeout).await?, None),
            Connector::Mtls(mtls) => {
                let (mut tls, lifetime) = mtls.dial(timeout).await?;
                let server = mtls.server();
                let is_sidecar = server == ServerKind::Proxy;
                self.has_reached_sidecar.store(is_sidecar, Relaxed);
                let (socket, session) = tls.get_mut();
                let path = TcpPath::tune(socket, session);
                let tls = delivery.track(tls, |tls| Some(tls.get_ref().0.get_ref()));
                let opened =
                    Connection::open_on_path(tls, path, server, &self.limits, &self.tasks).await;
                let connection = opened.map_err(handshake_error(mtls.address()))?;
                if let Some((path, listing)) = path.zip(mtls.listing()) {
                    if path.is_distant() {
                        connection.bulk.get_or_init(Arc::default);
                    }
                    let is_remote = mtls.is_remote();
                    connection.peer.get_or_init(|| Peer {
                        path,
                        listing,
                        is_remote,
                    });
                }
                (connection, Some(lifetime))
            }
        };
        // A custom connector has set its own.
        connection.delivery.get_or_init(|| delivery);
        Ok(PoolEntry {
            connection,
            lifetime,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::Authority;
    use crate::testing::frames::{SETTINGS, frame};
    use crate::testing::mesh_address;
    use crate::tls::{Alpn, TlsContext};
    use proxy_core::telemetry::metrics::Metrics;
    use proxy_core::testing::apps::TEST_TIMEOUT;
    use proxy_core::testing::listener;
    use proxy_core::util::net;
    use proxy_core::util::supervise;
    use proxy_rules::snapshot::MeshProtocol;
    use tokio::io::AsyncWriteExt;
    use tokio::sync::watch;

    async fn accept(server: &TlsContext, stream: tokio::net::TcpStream) -> crate::tls::AcceptedTls {
        let mut accepted = server.accept(stream).await.unwrap();
        let settings = frame(SETTINGS, 0, 0, &[]);
        accepted.tls.write_all(&settings).await.unwrap();
        accepted
    }

    #[tokio::test]
    async fn connections_with_an_old_certificate_leave_the_pool() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.tls_context("demo", "api"));
        let mesh = mesh_address(&listener, MeshProtocol::Native);
        tokio::spawn(async move {
            let mut accepted = Vec::new();
            loop {
                let (stream, _) = net::accept(&listener).await;
                accepted.push(accept(&server, stream).await);
            }
        });
        let current = || Some(Arc::new(authority.tls_context("demo", "web")));
        let (renewed, certificate) = watch::channel(current());
        let target = "127.0.0.1:8080".parse().unwrap();
        let metrics = Metrics::new();
        let mtls = MtlsConnector::new(target, &mesh, Alpn::Native, certificate, metrics);
        let pool = Http2Pool::mtls(mtls, HttpLimits::default(), supervise::tasks().0);
        let mut streams = Vec::new();
        for _ in 0..3 {
            streams.push(pool.lease(TEST_TIMEOUT).await.unwrap());
            assert_eq!(pool.connections().len(), 1);
            renewed.send_replace(current());
        }
    }

    #[tokio::test]
    async fn a_connection_attempt_survives_its_cancelled_caller() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.tls_context("demo", "api"));
        let mesh = mesh_address(&listener, MeshProtocol::Native);
        let (connected, connecting) = oneshot::channel();
        let (cancel, cancelled) = oneshot::channel();
        tokio::spawn(async move {
            let (stream, _) = net::accept(&listener).await;
            connected.send(()).unwrap();
            cancelled.await.unwrap();
            let _open = accept(&server, stream).await;
            std::future::pending::<()>().await;
        });
        let (_, certificate) = watch::channel(Some(Arc::new(authority.tls_context("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let mtls = MtlsConnector::new(target, &mesh, Alpn::Native, certificate, Metrics::new());
        let pool = Http2Pool::mtls(mtls, HttpLimits::default(), supervise::tasks().0);
        tokio::select! {
            _ = pool.lease(TEST_TIMEOUT) => panic!("the server has not responded yet"),
            connected = connecting => connected.unwrap(),
        }
        cancel.send(()).unwrap();
        pool.lease(TEST_TIMEOUT).await.unwrap();
    }

    #[tokio::test]
    async fn a_pool_supports_thousands_of_streams() {
        let listener = listener();
        let address = listener.local_addr().unwrap();
        let pool = Http2Pool::plain(
            Dialer::new(vec![address]),
            HttpLimits::default(),
            supervise::tasks().0,
        );
        let mut streams = Vec::new();
        for _ in 0..5_000 {
            streams.push(pool.lease(TEST_TIMEOUT).await.unwrap());
        }
    }
}
