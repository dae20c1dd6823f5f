//! HTTP client for a server that does not speak `maille/1`: the local application, an endpoint
//! outside the mesh, or an Envoy or proxyless gRPC application behind mTLS.

pub(super) mod listen_queue;
pub(super) mod pool;
pub(super) mod exchange;
pub(super) mod tunnel;

use super::BoxedRequest;
use super::body::Body;
use super::connection_auth::ConnectionAuth;
use super::failure::{ExchangeError, Failure};
use super::h1::{self, Connection};
use super::upgrade::Upgrade;
use crate::h1_syntax::Verbatim;
use crate::tcp::Stream;
use crate::transport::{
    ConnectionLifetime, Dial, ExternalConnector, ExternalStream, Http2Pool, MtlsConnector,
};
use exchange::{classify_dial_error, exchange};
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Method, Request, Response, Version};
use listen_queue::ListenQueue;
use pool::{Http1Pool, Pooled};
use proxy_core::config::HttpLimits;
use proxy_core::util::net::{ConnectError, Dialer};
use proxy_core::util::supervise::Tasks;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;
use tokio_rustls::TlsStream;
use tunnel::tunnel;

/// Idle timeout of connections to an application. A request that races with the server's keep-alive
/// timeout fails, and is indistinguishable from one that was processed. No common server has a
/// timeout below a second.
const APP_IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Idle timeout of connections to a proxy, which keeps them for an hour. A new one costs a
/// handshake.
const PROXY_IDLE_TIMEOUT: Duration = Duration::from_secs(50);
/// How long an HTTP/2 request that rarely has a body waits for one. Go's client waits as long.
const BODY_START_TIMEOUT: Duration = Duration::from_millis(200);
/// A connection that takes this long to open may be waiting for a worker: the listen queue is full,
/// or nothing answers its TLS handshake. A handshake between continents takes less.
const SLOW_CONNECT: Duration = Duration::from_millis(500);
/// The number of handshakes that may continue after their requests were cancelled.
const MAX_DETACHED_HANDSHAKES: usize = 4;

/// The client of one server, with its HTTP/1 and HTTP/2 connections.
#[derive(Debug)]
pub struct HttpClient {
    dial: DialMode,
    connect_timeout: Duration,
    limits: HttpLimits,
    pool: Arc<Http1Pool>,
    detached_handshakes: Arc<Semaphore>,
    http2: Arc<Http2Pool>,
    tasks: Tasks,
}

#[derive(Debug)]
enum DialMode {
    Plain(Dialer),
    Mtls(MtlsConnector),
    /// Through the peer's sidecar, to this port.
    Tunnel(HeaderValue),
    External(ExternalConnector),
    Custom(Arc<dyn Dial<Stream>>),
}

/// Where an HTTP/1 connection returns to once its request and its response have ended.
#[derive(Debug)]
pub(super) struct CheckIn {
    pool: Arc<Http1Pool>,
    lifetime: Option<Arc<ConnectionLifetime>>,
    /// The client that has authenticated the connection, and alone may use it.
    auth: Option<ConnectionAuth>,
}

impl CheckIn {
    /// Returns whether the connection stays with one client.
    pub(super) fn is_pinned(&self) -> bool {
        self.auth.is_some()
    }

    pub(super) fn release(self, connection: Connection) {
        match self.auth {
            Some(auth) => auth.put(self.pool, (connection, self.lifetime)),
            None => self.pool.put((connection, self.lifetime)),
        }
    }
}

impl HttpClient {
    /// Creates a client for a plaintext server.
    pub fn new(
        dialer: Dialer,
        connect_timeout: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let http2 = Http2Pool::plain(dialer.clone(), limits, tasks.clone());
        Self::from_parts(
            DialMode::Plain(dialer),
            http2,
            connect_timeout,
            limits,
            tasks,
        )
    }

    /// Creates a client for an mTLS server, with one connector for HTTP/1 and one for HTTP/2.
    pub fn mtls(
        (http1, http2): (MtlsConnector, MtlsConnector),
        connect_timeout: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let http2 = Http2Pool::mtls(http2, limits, tasks.clone());
        Self::from_parts(DialMode::Mtls(http1), http2, connect_timeout, limits, tasks)
    }

    /// Creates a client for the server behind `port` of a sidecar. Each HTTP/1 connection is a
    /// tunnel.
    pub fn tunnelled(
        peer: Arc<Http2Pool>,
        port: HeaderValue,
        timeout: Duration,
        tasks: Tasks,
    ) -> Self {
        let limits = peer.limits();
        Self::from_parts(DialMode::Tunnel(port), peer, timeout, limits, tasks)
    }

    /// Creates a client for an external host, with one connector for HTTP/1 and one for HTTP/2.
    pub fn external(
        [http1, http2]: [ExternalConnector; 2],
        timeout: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let http2 = Http2Pool::external(http2, limits, tasks.clone());
        Self::from_parts(DialMode::External(http1), http2, timeout, limits, tasks)
    }

    /// Creates a client whose HTTP/1 connections `http1` opens.
    pub fn custom(
        http1: Arc<dyn Dial<Stream>>,
        http2: Arc<Http2Pool>,
        timeout: Duration,
        tasks: Tasks,
    ) -> Self {
        let limits = http2.limits();
        Self::from_parts(DialMode::Custom(http1), http2, timeout, limits, tasks)
    }

    fn from_parts(
        dial: DialMode,
        http2: Arc<Http2Pool>,
        connect_timeout: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let idle_timeout = match dial {
            DialMode::Mtls(_) => PROXY_IDLE_TIMEOUT,
            _ => APP_IDLE_TIMEOUT,
        };
        let server = match &dial {
            DialMode::Plain(dialer) => dialer.first_address(),
            _ => None,
        };
        let listen_queue = server.map(ListenQueue::shared).unwrap_or_default();
        Self {
            dial,
            http2,
            connect_timeout,
            limits,
            pool: Http1Pool::new(idle_timeout, listen_queue, tasks.clone()),
            detached_handshakes: Arc::new(Semaphore::new(MAX_DETACHED_HANDSHAKES)),
            tasks,
        }
    }

    /// Opens a plaintext connection. Fails for a server that is reached otherwise.
    pub async fn connect(&self) -> Result<TcpStream, ConnectError> {
        match &self.dial {
            DialMode::Plain(dialer) => dialer.connect(self.connect_timeout).await,
            _ => Err(ConnectError::NoAddress),
        }
    }

    /// Returns whether the downstream client has an authenticated connection to this server.
    pub fn has_pinned_connection(&self, auth: &ConnectionAuth) -> bool {
        auth.has_connection(&self.pool)
    }

    /// Sends a request once, in the protocol of its version. `queue` is called before the request
    /// waits for a connection, and its result is held meanwhile.
    pub async fn exchange<Q>(
        self: &Arc<Self>,
        mut request: BoxedRequest,
        queue: impl Fn() -> Result<Q, Failure>,
    ) -> Result<Response<Body>, ExchangeError> {
        request.body_mut().strip_forged_trailers();
        if request.version() == Version::HTTP_2 {
            let (peer, timeout, tasks) = (&self.http2, self.connect_timeout, &self.tasks);
            // An application that does not respond to probes may only be busy.
            return exchange(peer, timeout, tasks, None, request, queue, || false).await;
        }
        if may_be_empty(&request) {
            let body = std::mem::replace(request.body_mut(), Body::empty());
            // Boxed, because few requests get here.
            *request.body_mut() = Box::pin(body.peek(BODY_START_TIMEOUT)).await;
        }
        let auth = ConnectionAuth::from_request(&request);
        let upgrade = request.extensions().get::<Upgrade>();
        let idle = match &auth {
            Some(auth) => auth.take(&self.pool),
            // An upgrade is never retried, and it uses its connection up anyway.
            None if upgrade.is_some_and(|upgrade| !upgrade.is_optional()) => None,
            None => std::iter::from_fn(|| self.pool.take()).find(|it| self.is_current(it)),
        };
        let is_new = idle.is_none();
        let (connection, lifetime) = match idle {
            Some(idle) => idle,
            // Boxed, because connecting takes more space than the rest of a request.
            None => match Box::pin(self.open_queued(&queue)).await {
                Ok(opened) => opened,
                Err(failure) => return Err(ExchangeError::Unsent(request, failure)),
            },
        };
        let _waiter = (is_new && connection.may_be_queued()).then(|| {
            let waiter = self.pool.listen_queue.join(Instant::now());
            connection.times().follow(&waiter);
            waiter
        });
        let pool = self.pool.clone();
        let check_in = CheckIn {
            pool,
            lifetime,
            auth,
        };
        Ok(h1::send(connection, request, check_in, &self.tasks).await?)
    }

    async fn open_queued<Q>(
        self: &Arc<Self>,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<Pooled, Failure> {
        let _queued = queue()?;
        if matches!(self.dial, DialMode::Mtls(_))
            && let Ok(permit) = self.detached_handshakes.clone().try_acquire_owned()
        {
            return self.open_detached(permit).await;
        }
        let mut opening = std::pin::pin!(self.open());
        if let Ok(opened) = tokio::time::timeout(SLOW_CONNECT, &mut opening).await {
            return opened;
        }
        let _waiter = self.pool.listen_queue.join(Instant::now());
        opening.await
    }

    /// Continues if the request is cancelled, and then pools the connection. Otherwise requests
    /// with a timeout shorter than a handshake would never get one.
    async fn open_detached(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Pooled, Failure> {
        let (sender, receiver) = oneshot::channel();
        let client = self.clone();
        self.tasks.spawn(async move {
            let opened = client.open().await;
            drop(permit);
            if let Err(Ok(unclaimed)) = sender.send(opened) {
                client.pool.put(unclaimed);
            }
        });
        receiver.await.unwrap_or(Err(Failure::Connect))
    }

    /// Returns whether a pooled connection takes new requests.
    fn is_current(&self, (_, lifetime): &Pooled) -> bool {
        match (&self.dial, lifetime) {
            (DialMode::Mtls(connector), Some(lifetime)) => connector.is_current(lifetime),
            _ => true,
        }
    }

    async fn open(&self) -> Result<Pooled, Failure> {
        let (stream, lifetime) = match &self.dial {
            DialMode::Plain(dialer) => {
                let socket = dialer
                    .connect(self.connect_timeout)
                    .await
                    .map_err(|error| {
                        tracing::debug!(%error, "cannot connect to the application");
                        Failure::Connect
                    })?;
                (Stream::new(socket), None)
            }
            DialMode::Mtls(connector) => {
                let dialled = connector.dial(self.connect_timeout).await;
                let (tls, lifetime) = dialled.map_err(|error| classify_dial_error(&error))?;
                (Stream::new(TlsStream::Client(tls)), Some(lifetime))
            }
            DialMode::External(connector) => {
                let dialled = connector.dial(self.connect_timeout).await;
                let stream = match dialled.map_err(|error| classify_dial_error(&error))?.0 {
                    ExternalStream::Plain(socket) => Stream::new(socket),
                    ExternalStream::Tls(tls) => Stream::new(TlsStream::Client(*tls)),
                };
                (stream, None)
            }
            DialMode::Custom(connector) => {
                let dialled = connector.dial(self.connect_timeout).await;
                (dialled.map_err(|error| classify_dial_error(&error))?, None)
            }
            DialMode::Tunnel(port) => {
                let opened = tunnel(&self.http2, port, self.connect_timeout, || ()).await;
                (Stream::new(opened.map_err(|error| error.failure())?), None)
            }
        };
        Ok((Connection::new(stream, self.limits), lifetime))
    }
}

/// Returns whether an HTTP/2 request that rarely has a body may still turn out to have none. Some
/// HTTP/1 servers reject even an empty chunked body there (RFC 9110 §9.3.1).
fn may_be_empty(request: &Request<Body>) -> bool {
    let is_usually_empty = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS
    );
    is_usually_empty
        && !http_body::Body::is_end_stream(request.body())
        && !request.headers().contains_key(CONTENT_LENGTH)
        && request.extensions().get::<Upgrade>().is_none()
        && request.extensions().get::<Verbatim>().is_none()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::Authority;
    use crate::testing::mesh_address;
    use crate::tls::Alpn;
    use bytes::Bytes;
    use http_body_util::BodyExt;
    use proxy_core::telemetry::metrics::Metrics;
    use proxy_core::testing::apps::{TEST_TIMEOUT, eventually, raw};
    use proxy_core::testing::listener;
    use proxy_core::util::supervise;
    use proxy_rules::snapshot::MeshProtocol;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::watch;

    /// More than the buffers of a connection hold.
    const UPLOAD_SIZE: usize = 16 * 1024 * 1024;

    fn client_of(server: std::net::SocketAddr) -> Arc<HttpClient> {
        Arc::new(HttpClient::new(
            Dialer::new(vec![server]),
            TEST_TIMEOUT,
            HttpLimits::default(),
            supervise::tasks().0,
        ))
    }

    fn upload() -> BoxedRequest {
        let request = Request::post("/").header(CONTENT_LENGTH, UPLOAD_SIZE);
        let body = Body::full(Bytes::from(vec![0; UPLOAD_SIZE]));
        Box::new(request.body(body).unwrap())
    }

    async fn skip_head(stream: &mut TcpStream) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
    }

    /// Responds to the head of an upload, and then reads its body.
    async fn respond_early(status: u16) -> (Arc<HttpClient>, TcpStream) {
        let listener = listener();
        let client = client_of(listener.local_addr().unwrap());
        let (response, mut server) = tokio::join!(client.exchange(upload(), || Ok(())), async {
            let (mut server, _) = listener.accept().await.unwrap();
            skip_head(&mut server).await;
            let response = format!("HTTP/1.1 {status} Early\r\ncontent-length: 0\r\n\r\n");
            server.write_all(response.as_bytes()).await.unwrap();
            server
        });
        assert_eq!(response.unwrap().status(), status);
        assert!(client.pool.is_empty());
        server.read_exact(&mut vec![0; UPLOAD_SIZE]).await.unwrap();
        (client, server)
    }

    #[tokio::test]
    async fn a_connection_is_closed_after_an_upload_that_was_rejected_early() {
        let (client, mut server) = respond_early(413).await;
        // An idle connection would be closed too, but only later.
        assert!(client.pool.is_empty());
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_connection_is_reused_once_the_upload_after_an_early_response_has_ended() {
        let (client, mut server) = respond_early(202).await;
        eventually("an idle connection", || !client.pool.is_empty()).await;
        let next = client.exchange(Box::new(Request::new(Body::empty())), || Ok(()));
        let (response, ()) = tokio::join!(next, async {
            skip_head(&mut server).await;
            let response = b"HTTP/1.1 204 No Content\r\n\r\n";
            server.write_all(response).await.unwrap();
        });
        assert_eq!(response.unwrap().status(), 204);
    }

    #[tokio::test]
    async fn an_early_response_is_read_completely_after_the_server_stops_reading() {
        let server = raw(|mut stream| async move {
            stream.read_exact(&mut [0; 1024]).await.unwrap();
            let head = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 32768\r\n\r\n";
            stream
                .write_all(&[head, &[b'!'; 32 * 1024][..]].concat())
                .await
                .unwrap();
        });
        let client = client_of(server);
        let response = client.exchange(upload(), || Ok(())).await.unwrap();
        assert_eq!(response.status(), 413);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.len(), 32 * 1024);
        assert!(client.pool.is_empty());
    }

    /// Starts a server with one worker, which serves a connection until it closes.
    fn single_worker_server() -> std::net::SocketAddr {
        let listener = listener();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                while let Ok(1..) = stream.read(&mut [0; 1024]).await {
                    let response = b"HTTP/1.1 204 No Content\r\n\r\n";
                    stream.write_all(response).await.unwrap();
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_burst_does_not_wait_for_idle_connections_to_expire() {
        let server = single_worker_server();
        // As two worker threads have. Their idle connections outlive the test.
        let clients = [(); 2].map(|()| {
            let tasks = supervise::tasks().0;
            let limits = HttpLimits::default();
            let mut client = HttpClient::new(
                Dialer::new(vec![server]),
                TEST_TIMEOUT,
                limits,
                tasks.clone(),
            );
            client.pool =
                Http1Pool::new(10 * TEST_TIMEOUT, client.pool.listen_queue.clone(), tasks);
            Arc::new(client)
        });
        let send = |index: usize| {
            clients[index % 2].exchange(Box::new(Request::new(Body::empty())), || Ok(()))
        };
        let burst = futures_util::future::try_join_all((0..10).map(send));
        tokio::time::timeout(TEST_TIMEOUT, burst)
            .await
            .unwrap()
            .unwrap();
    }

    #[tokio::test]
    async fn envoy_connection_is_pooled_after_its_request_is_cancelled() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.tls_context("demo", "api"));
        let mesh = mesh_address(&listener, MeshProtocol::Plain);
        let (accepted_tx, accepted_rx) = oneshot::channel();
        let (cancelled_tx, cancelled_rx) = oneshot::channel();
        // The server accepts only one connection.
        tokio::spawn(async move {
            let (stream, _) = proxy_core::util::net::accept(&listener).await;
            accepted_tx.send(()).unwrap();
            cancelled_rx.await.unwrap();
            let mut tls = server.accept(stream).await.unwrap().tls;
            tls.read_exact(&mut [0; 1]).await.unwrap();
            let response = b"HTTP/1.1 204 No Content\r\n\r\n";
            tls.write_all(response).await.unwrap();
            std::future::pending::<()>().await;
        });
        let (_, certificate) = watch::channel(Some(Arc::new(authority.tls_context("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let connector =
            |form| MtlsConnector::new(target, &mesh, form, certificate.clone(), Metrics::new());
        let (connectors, tasks) = (
            (connector(Alpn::Http1), connector(Alpn::Http2)),
            supervise::tasks().0,
        );
        let client = HttpClient::mtls(connectors, TEST_TIMEOUT, HttpLimits::default(), tasks);
        let client = Arc::new(client);
        let send = || client.exchange(Box::new(Request::new(Body::empty())), || Ok(()));
        tokio::select! {
            _ = send() => panic!("the request completed without a response"),
            accepted_tx = accepted_rx => accepted_tx.unwrap(),
        }
        cancelled_tx.send(()).unwrap();
        eventually("an idle connection", || !client.pool.is_empty()).await;
        assert_eq!(send().await.unwrap().status(), 204);
    }
}
