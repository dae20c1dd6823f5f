//! A server that speaks plain HTTP: the local application, an endpoint outside the mesh, or an
//! Envoy or a gRPC application behind mutual TLS.

use super::body::Body;
use super::connection_auth::Login;
use super::exchange::{exchange, unreachable};
use super::failure::{Failure, Unserved};
use super::h1::{self, Connection};
use super::pool::{Pool, Pooled};
use super::tunnel::tunnel;
use super::upgrade::Upgrade;
use crate::config::HttpLimits;
use crate::http1::Verbatim;
use crate::net::{ConnectError, Dialer};
use crate::supervise::Tasks;
use crate::tcp::Stream;
use crate::tls::Mesh;
use crate::transport::{Peer, Secured};
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Method, Request, Response, Version};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_rustls::TlsStream;

/// How long an application's idle connection is reused. A request that crosses the server's
/// keep-alive timeout fails, and cannot be told from one that was processed. No common server has
/// a timeout below a second.
const APPLICATION_IDLE: Duration = Duration::from_millis(500);
/// The same for a proxy, which keeps connections for an hour. A new one costs a handshake.
const PROXY_IDLE: Duration = Duration::from_secs(50);
/// How long an HTTP/2 request that rarely has a body waits for one. Go's client waits as long.
const BODY_START: Duration = Duration::from_millis(200);
/// The number of handshakes that may continue after their requests were cancelled.
const DETACHED_HANDSHAKES: usize = 4;

/// One server, with its HTTP/1 and HTTP/2 connections.
#[derive(Debug)]
pub struct Application {
    dial: Dial,
    connect_limit: Duration,
    limits: HttpLimits,
    pool: Arc<Pool>,
    detached_handshakes: Arc<Semaphore>,
    http2: Arc<Peer>,
    tasks: Tasks,
}

#[derive(Debug)]
enum Dial {
    Plain(Dialer),
    Secured(Secured),
    /// Through the peer's sidecar, to this port.
    Tunnel(HeaderValue),
}

/// Where an HTTP/1 connection returns to after its response.
#[derive(Debug)]
pub(super) struct CheckIn {
    pool: Arc<Pool>,
    mesh: Option<Arc<Mesh>>,
    /// The client that has authenticated the connection, and alone may use it.
    login: Option<Login>,
}

impl CheckIn {
    pub(super) fn done(self, connection: Connection) {
        match self.login {
            Some(login) => login.keep(self.pool, (connection, self.mesh)),
            None => self.pool.put((connection, self.mesh)),
        }
    }
}

impl Application {
    /// A server that is reached in plaintext.
    pub fn new(dialer: Dialer, connect_limit: Duration, limits: HttpLimits, tasks: Tasks) -> Self {
        let http2 = Peer::plain(dialer.clone(), limits, tasks.clone());
        Self::with(Dial::Plain(dialer), http2, connect_limit, limits, tasks)
    }

    /// A server behind mutual TLS, with one route for HTTP/1 and one for HTTP/2.
    pub fn secured(
        (http1, http2): (Secured, Secured),
        connect_limit: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let http2 = Peer::secured(http2, limits, tasks.clone());
        Self::with(Dial::Secured(http1), http2, connect_limit, limits, tasks)
    }

    /// The server behind `port` of a sidecar, with each HTTP/1 connection in its own tunnel.
    pub fn tunnelled(peer: Arc<Peer>, port: HeaderValue, limit: Duration, tasks: Tasks) -> Self {
        let limits = peer.limits();
        Self::with(Dial::Tunnel(port), peer, limit, limits, tasks)
    }

    fn with(
        dial: Dial,
        http2: Arc<Peer>,
        connect_limit: Duration,
        limits: HttpLimits,
        tasks: Tasks,
    ) -> Self {
        let idle_limit = match dial {
            Dial::Plain(_) | Dial::Tunnel(_) => APPLICATION_IDLE,
            Dial::Secured(_) => PROXY_IDLE,
        };
        Self {
            dial,
            http2,
            connect_limit,
            limits,
            pool: Pool::new(idle_limit, tasks.clone()),
            detached_handshakes: Arc::new(Semaphore::new(DETACHED_HANDSHAKES)),
            tasks,
        }
    }

    /// Opens a plaintext connection. Fails for a server that is reached otherwise.
    pub async fn connect(&self) -> Result<TcpStream, ConnectError> {
        match &self.dial {
            Dial::Plain(dialer) => dialer.connect(self.connect_limit).await,
            Dial::Secured(_) | Dial::Tunnel(_) => Err(ConnectError::Nowhere),
        }
    }

    /// Returns whether the client of `login` has an authenticated connection to this server.
    pub fn has_connection_of(&self, login: &Login) -> bool {
        login.has_connection(&self.pool)
    }

    /// Sends a request once, in the protocol of its version. `queue` is called before the request
    /// waits for a connection, and its result is held meanwhile.
    pub async fn exchange<Q>(
        self: &Arc<Self>,
        mut request: Request<Body>,
        queue: impl Fn() -> Result<Q, Failure>,
    ) -> Result<Response<Body>, Unserved> {
        request.body_mut().strip_forged_trailers();
        if request.version() == Version::HTTP_2 {
            let (peer, limit, tasks) = (&self.http2, self.connect_limit, &self.tasks);
            // An application that does not answer probes may only be busy.
            return exchange(peer, limit, tasks, None, request, queue, || false).await;
        }
        if may_be_empty(&request) {
            let body = std::mem::replace(request.body_mut(), Body::empty());
            // Boxed, because few requests get here.
            *request.body_mut() = Box::pin(body.begun(BODY_START)).await;
        }
        let login = Login::of(&request);
        let upgrade = request.extensions().get::<Upgrade>();
        let idle = match &login {
            Some(login) => login.take(&self.pool),
            // An upgrade is never retried, and it uses its connection up anyway.
            None if upgrade.is_some_and(|upgrade| !upgrade.is_optional()) => None,
            None => std::iter::from_fn(|| self.pool.take()).find(|it| self.is_current(it)),
        };
        let (connection, mesh) = match idle {
            Some(idle) => idle,
            // Boxed, because connecting takes more space than the rest of a request.
            None => match Box::pin(self.open_queued(&queue)).await {
                Ok(opened) => opened,
                Err(failure) => return Err(Unserved::Unsent(Box::new(request), failure)),
            },
        };
        let pool = self.pool.clone();
        let check_in = CheckIn { pool, mesh, login };
        Ok(h1::send(connection, request, check_in, &self.tasks).await?)
    }

    async fn open_queued<Q>(
        self: &Arc<Self>,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<Pooled, Failure> {
        let _held = queue()?;
        if matches!(self.dial, Dial::Secured(_))
            && let Ok(permit) = self.detached_handshakes.clone().try_acquire_owned()
        {
            return self.open_detached(permit).await;
        }
        self.open().await
    }

    /// Continues if the request is cancelled, and then pools the connection. Otherwise requests
    /// with a timeout shorter than a handshake would never get one.
    async fn open_detached(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Pooled, Failure> {
        let (sender, receiver) = oneshot::channel();
        let application = self.clone();
        self.tasks.spawn(async move {
            let opened = application.open().await;
            drop(permit);
            if let Err(Ok(unclaimed)) = sender.send(opened) {
                application.pool.put(unclaimed);
            }
        });
        receiver.await.unwrap_or(Err(Failure::Connect))
    }

    /// Returns false if the certificate was renewed after the connection was opened.
    fn is_current(&self, (_, opened_with): &Pooled) -> bool {
        let (Dial::Secured(way), Some(opened_with)) = (&self.dial, opened_with) else {
            return true;
        };
        way.mesh().is_none_or(|now| Arc::ptr_eq(opened_with, &now))
    }

    async fn open(&self) -> Result<Pooled, Failure> {
        let (stream, mesh) = match &self.dial {
            Dial::Plain(dialer) => {
                let socket = dialer.connect(self.connect_limit).await.map_err(|error| {
                    tracing::debug!(%error, "cannot connect to the application");
                    Failure::Connect
                })?;
                (Stream::new(socket), None)
            }
            Dial::Secured(way) => {
                let dialled = way.dial(self.connect_limit).await;
                let (tls, mesh) = dialled.map_err(|error| unreachable(&error))?;
                (Stream::new(TlsStream::Client(tls)), Some(mesh))
            }
            Dial::Tunnel(port) => {
                let opened = tunnel(&self.http2, port, self.connect_limit, || ()).await;
                (Stream::new(opened.map_err(|error| error.failure())?), None)
            }
        };
        Ok((Connection::new(stream, self.limits), mesh))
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
    use crate::metrics::Metrics;
    use crate::snapshot::MeshForm;
    use crate::supervise;
    use crate::testing::Authority;
    use crate::testing::apps::{LIMIT, eventually, raw};
    use crate::testing::pair::{listener, mesh_address};
    use crate::tls::Form;
    use bytes::Bytes;
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::watch;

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
        let (dialer, tasks) = (Dialer::new(vec![server]), supervise::tasks().0);
        let application = Arc::new(Application::new(
            dialer,
            LIMIT,
            HttpLimits::default(),
            tasks,
        ));
        let upload = Body::full(Bytes::from(vec![0; 16 * 1024 * 1024]));
        let request = Request::post("/").body(upload).unwrap();
        let response = application.exchange(request, || Ok(())).await.unwrap();
        assert_eq!(response.status(), 413);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.len(), 32 * 1024);
        assert!(application.pool.is_empty());
    }

    #[tokio::test]
    async fn an_envoys_connection_serves_the_next_where_its_caller_has_not_waited() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.mesh("demo", "api"));
        let mesh = mesh_address(&listener, MeshForm::Plain);
        let (called, calling) = oneshot::channel();
        let (left, leaving) = oneshot::channel();
        // It takes one connection and no other.
        tokio::spawn(async move {
            let (stream, _) = crate::net::accept(&listener).await;
            called.send(()).unwrap();
            leaving.await.unwrap();
            let mut tls = server.accept(stream).await.unwrap().tls;
            tls.read_exact(&mut [0; 1]).await.unwrap();
            let answer = b"HTTP/1.1 204 No Content\r\n\r\n";
            tls.write_all(answer).await.unwrap();
            std::future::pending::<()>().await;
        });
        let (_, certificate) = watch::channel(Some(Arc::new(authority.mesh("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let way = |form| Secured::new(target, &mesh, form, certificate.clone(), Metrics::new());
        let (ways, tasks) = ((way(Form::Http1), way(Form::Http2)), supervise::tasks().0);
        let application = Application::secured(ways, LIMIT, HttpLimits::default(), tasks);
        let application = Arc::new(application);
        let ask = || application.exchange(Request::new(Body::empty()), || Ok(()));
        tokio::select! {
            _ = ask() => panic!("nobody has answered"),
            called = calling => called.unwrap(),
        }
        left.send(()).unwrap();
        eventually("a connection that rests", || !application.pool.is_empty()).await;
        assert_eq!(ask().await.unwrap().status(), 204);
    }
}
