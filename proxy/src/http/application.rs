//! Plain HTTP towards an application, an endpoint outside the mesh, or over mutual TLS an Envoy or a gRPC program: its HTTP/1
//! connections, kept and used again, and HTTP/2. One on which a client has logged in is kept for that client (`login`).

use super::body::Body;
use super::early_answer::{Exchange, Server};
use super::failure::{Failure, Unserved};
use super::interim;
use super::login::Login;
use super::mesh;
use super::tunnel::tunnel;
use super::upgrade::{self, Upgrade};
use crate::net;
use crate::supervise::Tasks;
use crate::tls::Mesh;
use crate::wire::{self, Peer, Secured};
use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

/// Connections kept without a request: more than a busy sidecar has under way, less than an application minds.
const IDLE_CONNECTIONS: usize = 256;
/// Servers close idle connections themselves, often after 60 s or 5 s; longer than this none is worth trying.
const IDLE: Duration = Duration::from_secs(50);
/// A connection that rested so long may be being closed just now: what can be repeated is kept to be repeated, and what cannot gets
/// another one.
pub(super) const DOUBTFUL: Duration = Duration::from_millis(500);
/// How long a request that mostly has no body waits for the beginning of one. Its client has sent it already, or is slow: Go's client waits as long.
const BEGINNING: Duration = Duration::from_millis(200);
/// Handshakes at a time that go on where their requests have gone. What one leads to serves many, and a server that is slow has no
/// more than these to bear for nobody.
const LASTING: usize = 4;

/// One server that is spoken to in HTTP as it is.
#[derive(Debug)]
pub struct Application {
    dial: Dial,
    connect_limit: Duration,
    idle: Mutex<Vec<Idle>>,
    /// Whether a task is there that closes what rests too long.
    swept: AtomicBool,
    /// One permit for each handshake that may outlast its request.
    lasting: Arc<Semaphore>,
    http2: Arc<Peer>,
    tasks: Tasks,
}

#[derive(Debug)]
enum Dial {
    Plain(Vec<SocketAddr>),
    Secured(Secured),
    /// Through the peer's proxy, to this port.
    Tunnel(HeaderValue),
}

#[derive(Debug)]
struct Idle {
    send: Sender,
    since: Instant,
}

/// An HTTP/1 connection.
#[derive(Debug)]
struct Sender {
    send: SendRequest<Body>,
    exchange: Arc<Exchange>,
    /// The certificate it was opened with.
    mesh: Option<Arc<Mesh>>,
}

impl Sender {
    fn is_closed(&self) -> bool {
        self.send.is_closed() || self.exchange.is_broken()
    }
}

/// Puts a connection back once its response is read.
#[derive(Debug)]
pub(super) struct CheckIn {
    application: Arc<Application>,
    send: Sender,
    /// Whose it is alone.
    login: Option<Login>,
}

impl CheckIn {
    pub(super) fn done(mut self) {
        self.send.exchange.wait(false);
        match self.login.take() {
            Some(login) => login.keep(self),
            None => self.application.put(self.send),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.send.is_closed()
    }

    pub(super) fn leads_to(&self, application: &Application) -> bool {
        self.is_open() && std::ptr::eq(&*self.application, application)
    }
}

impl Application {
    /// In the clear. Tried in this order; the next where one refuses.
    pub fn new(addresses: Vec<SocketAddr>, connect_limit: Duration, tasks: Tasks) -> Self {
        let http2 = Peer::plain(addresses.clone(), tasks.clone());
        Self::by(Dial::Plain(addresses), http2, connect_limit, tasks)
    }

    /// Over mutual TLS: the ways for HTTP/1 and for HTTP/2.
    pub fn secured(http1: Secured, http2: Secured, connect_limit: Duration, tasks: Tasks) -> Self {
        let http2 = Peer::secured(http2, tasks.clone());
        Self::by(Dial::Secured(http1), http2, connect_limit, tasks)
    }

    /// Behind `port` of a peer, each HTTP/1 connection in a tunnel of its own: for logins. Other requests are streams of `maille/1`.
    pub fn tunnelled(
        peer: Arc<Peer>,
        port: HeaderValue,
        connect_limit: Duration,
        tasks: Tasks,
    ) -> Self {
        Self::by(Dial::Tunnel(port), peer, connect_limit, tasks)
    }

    fn by(dial: Dial, http2: Arc<Peer>, connect_limit: Duration, tasks: Tasks) -> Self {
        Self {
            dial,
            http2,
            connect_limit,
            idle: Mutex::default(),
            swept: AtomicBool::new(false),
            lasting: Arc::new(Semaphore::new(LASTING)),
            tasks,
        }
    }

    /// A new connection of its own, in the clear. A server that is reached over mutual TLS is nowhere to be found so.
    pub async fn connect(&self) -> Result<TcpStream, net::ConnectError> {
        match &self.dial {
            Dial::Plain(addresses) => net::connect_any(addresses, self.connect_limit).await,
            Dial::Secured(_) | Dial::Tunnel(_) => Err(net::ConnectError::Nowhere),
        }
    }

    /// Sends a request in the form that its version says. `queue` is asked before it waits for a connection; what it gives is
    /// held meanwhile.
    pub async fn exchange<Q>(
        self: &Arc<Self>,
        mut request: Request<Body>,
        queue: impl Fn() -> Result<Q, Failure>,
    ) -> Result<Response<Body>, Unserved> {
        if request.version() == Version::HTTP_2 {
            let (peer, limit, tasks) = (&self.http2, self.connect_limit, &self.tasks);
            let again = match mesh::exchange(peer, limit, tasks, None, request, &queue).await {
                Err(Unserved::Unsent(again, Failure::Reset)) => again,
                sent => return sent,
            };
            // Once, as in HTTP/1. Boxed: it is rare.
            let sending = mesh::exchange(peer, limit, tasks, None, *again, &queue);
            let sent = Box::pin(sending).await;
            return sent.map_err(|unserved| unserved.failure().into());
        }
        if may_be_empty(&request) {
            let body = std::mem::replace(request.body_mut(), Body::empty());
            // Boxed: few clients leave it open.
            *request.body_mut() = Box::pin(body.begun(BEGINNING)).await;
        }
        let login = Login::of(&request);
        let taken = match &login {
            Some(login) => self.take_own(login, &queue).await,
            None => {
                // An Envoy keeps its connections for an hour, and new ones cost a handshake.
                let any = matches!(self.dial, Dial::Secured(_)) || is_repeatable(&request);
                let trusted = if any { IDLE } else { DOUBTFUL };
                self.take(trusted, &queue).await
            }
        };
        match taken {
            Ok(ready) => Ok(self.exchange_http1(ready, login, request, &queue).await?),
            Err(failure) => Err(Unserved::Unsent(Box::new(request), failure)),
        }
    }

    async fn exchange_http1<Q>(
        self: &Arc<Self>,
        (mut send, mut rested): (Sender, Duration),
        login: Option<Login>,
        mut request: Request<Body>,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<Response<Body>, Failure> {
        let upgrade = request.extensions_mut().remove::<Upgrade>();
        restore(&mut request, upgrade.as_ref());
        interim::listen(&mut request);
        // The bytes after the upgrade are no body of the request.
        let upgrade = upgrade.map(|upgrade| {
            let bytes = std::mem::replace(request.body_mut(), Body::empty());
            (upgrade, bytes)
        });
        loop {
            // An upgrade has nobody else who would repeat it.
            let doubtful = rested >= DOUBTFUL || upgrade.is_some();
            let spare = doubtful.then(|| repeatable(&request)).flatten();
            let unsent = match self.send(send, request).await {
                Ok((response, send)) => return Ok(self.receive(response, send, login, upgrade)),
                Err(Broken { unsent }) => unsent.map(|unsent| *unsent),
            };
            // Only a connection that had rested may have been closed before it was asked: a new one failed for good.
            let again = if rested > Duration::ZERO {
                unsent.or(spare)
            } else {
                None
            };
            request = again.ok_or(Failure::Reset)?;
            // Once, and not on another that has rested: what ends the server's worker would end them all.
            (send, rested) = self.begin_anew(queue).await?;
        }
    }

    async fn send(
        &self,
        mut send: Sender,
        request: Request<Body>,
    ) -> Result<(Response<hyper::body::Incoming>, Sender), Broken> {
        send.exchange.wait(true);
        match send.send.try_send_request(request).await {
            Ok(response) => Ok((response, send)),
            Err(mut error) => Err(Broken {
                unsent: error.take_message().map(Box::new),
            }),
        }
    }

    fn receive(
        self: &Arc<Self>,
        mut response: Response<hyper::body::Incoming>,
        send: Sender,
        login: Option<Login>,
        upgrade: Option<(Upgrade, Body)>,
    ) -> Response<Body> {
        if let Some((upgrade, bytes)) = upgrade
            && upgrade.begins(response.status())
        {
            let (read, pending) = upgrade::pending(hyper::upgrade::on(&mut response));
            self.tasks.spawn(pending.run(bytes));
            // It must be ignored here (RFC 9110 §9.3.6), and HTTP/2 would hold the bytes that follow to it.
            response.headers_mut().remove(CONTENT_LENGTH);
            if let Some(asked) = upgrade.0 {
                // Some servers do not name what they agree to; there is nothing else that it could be.
                response.headers_mut().entry(UPGRADE).or_insert(asked);
            }
            return response.map(|_| read);
        }
        let connection = CheckIn {
            application: self.clone(),
            send,
            login,
        };
        response.map(|incoming| Body::http1_of(incoming, connection))
    }

    /// A connection that is ready and has rested less than `trusted`, and how long it has; zero: it is new.
    async fn take<Q>(
        self: &Arc<Self>,
        trusted: Duration,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<(Sender, Duration), Failure> {
        while let Some(idle) = self.pop() {
            let rested = idle.since.elapsed();
            // Where the server answered early, the body of the last request is still being sent; nobody waits for that.
            let ready = idle.send.send.is_ready() && !idle.send.is_closed();
            if ready && rested < IDLE && self.current(&idle.send) {
                if rested >= trusted {
                    // The new one takes its place.
                    break;
                }
                return Ok((idle.send, rested.max(Duration::from_nanos(1))));
            }
        }
        self.begin_anew(queue).await
    }

    /// The connection on which this client has logged in, or a new one.
    async fn take_own<Q>(
        self: &Arc<Self>,
        login: &Login,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<(Sender, Duration), Failure> {
        if let Some(CheckIn { mut send, .. }) = login.take(self)
            && send.send.ready().await.is_ok()
        {
            // Nobody knows for how long it has waited.
            return Ok((send, DOUBTFUL));
        }
        self.begin_anew(queue).await
    }

    /// A new connection.
    async fn begin_anew<Q>(
        self: &Arc<Self>,
        queue: &impl Fn() -> Result<Q, Failure>,
    ) -> Result<(Sender, Duration), Failure> {
        let _held = queue()?;
        let lasting = match &self.dial {
            // Whoever has no time for it has none for an answer either.
            Dial::Plain(_) | Dial::Tunnel(_) => None,
            Dial::Secured(_) => self.lasting.clone().try_acquire_owned().ok(),
        };
        match lasting {
            Some(permit) => self.open_lasting(permit).await,
            // Boxed: connecting takes more room than all the rest of a request.
            None => Box::pin(self.open()).await,
        }
    }

    /// Goes on without its caller, and the next request finds the connection: where requests have less time than a handshake takes,
    /// none would ever get one.
    async fn open_lasting(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
    ) -> Result<(Sender, Duration), Failure> {
        let (tell, told) = oneshot::channel();
        let application = self.clone();
        self.tasks.spawn(async move {
            let opened = application.open().await;
            drop(permit);
            if let Err(Ok((mut unclaimed, _))) = tell.send(opened)
                && unclaimed.send.ready().await.is_ok()
            {
                application.put(unclaimed);
            }
        });
        told.await.unwrap_or(Err(Failure::Connect))
    }

    /// Whether a connection was made with the certificate in force. Where none can be seen now, what was opened stays good.
    fn current(&self, sender: &Sender) -> bool {
        let now = match &self.dial {
            Dial::Plain(_) | Dial::Tunnel(_) => None,
            Dial::Secured(way) => way.mesh(),
        };
        match (&sender.mesh, now) {
            (Some(mesh), Some(now)) => Arc::ptr_eq(mesh, &now),
            _ => true,
        }
    }

    async fn open(&self) -> Result<(Sender, Duration), Failure> {
        let sender = match &self.dial {
            Dial::Plain(_) => {
                let stream = self.connect().await.map_err(|error| {
                    tracing::debug!(%error, "cannot connect to the application");
                    Failure::Connect
                })?;
                self.begin(stream, None).await?
            }
            Dial::Secured(way) => {
                let dialled = way.dial(self.connect_limit).await;
                let (stream, mesh) = dialled.map_err(|error| mesh::unreachable(&error))?;
                self.begin(stream, Some(mesh)).await?
            }
            Dial::Tunnel(port) => {
                let opened = tunnel(&self.http2, port, self.connect_limit, || ()).await;
                let stream = opened.map_err(|error| error.failure())?;
                self.begin(stream, None).await?
            }
        };
        Ok((sender, Duration::ZERO))
    }

    async fn begin<I>(&self, io: I, mesh: Option<Arc<Mesh>>) -> Result<Sender, Failure>
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let exchange = Arc::<Exchange>::default();
        let handshake = http1::Builder::new()
            .max_header_size(wire::HEAD)
            // Old servers' headers, which a proxy has to mend (RFC 9112 §5.1, §5.2).
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            // Browsers and curl pass over lines that are no headers.
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(Server::new(io, &exchange)))
            .await;
        let (send, connection) = handshake.map_err(|_| Failure::Connect)?;
        self.tasks.spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "HTTP/1 connection closed");
            }
        });
        Ok(Sender {
            send,
            exchange,
            mesh,
        })
    }

    fn pop(&self) -> Option<Idle> {
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop()
    }

    fn put(self: &Arc<Self>, send: Sender) {
        if send.is_closed() {
            return;
        }
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_CONNECTIONS {
            idle.push(Idle {
                send,
                since: Instant::now(),
            });
        }
        drop(idle);
        if !self.swept.swap(true, Ordering::Relaxed) {
            self.tasks.spawn(self.clone().sweep());
        }
    }

    /// Closes what rests too long, as long as anything does.
    async fn sweep(self: Arc<Self>) {
        let stopping = self.tasks.stopping();
        loop {
            tokio::select! {
                () = tokio::time::sleep(IDLE / 2) => {}
                () = stopping.cancelled() => return,
            }
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.retain(|idle| idle.since.elapsed() < IDLE && !idle.send.is_closed());
            if idle.is_empty() {
                return self.swept.store(false, Ordering::Relaxed);
            }
        }
    }
}

/// No response. `unsent` is there where the request never left.
struct Broken {
    unsent: Option<Box<Request<Body>>>,
}

/// Whether a request that mostly has no body has left open whether it does: HTTP/2 can say so in a frame of its own. Some HTTP/1 servers refuse an
/// empty body, too (RFC 9110 §9.3.1).
fn may_be_empty(request: &Request<Body>) -> bool {
    let mostly_empty = matches!(
        *request.method(),
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS
    );
    mostly_empty
        && !http_body::Body::is_end_stream(request.body())
        && !request.headers().contains_key(CONTENT_LENGTH)
        && request.extensions().get::<Upgrade>().is_none()
}

/// Whether a request may be sent twice (RFC 9110 §9.2.2) and has no body. Nothing was said yet through a CONNECT that was not answered.
fn is_repeatable(request: &Request<Body>) -> bool {
    let method = request.method();
    let may_be_sent_twice = method.is_idempotent() || *method == Method::CONNECT;
    may_be_sent_twice && http_body::Body::is_end_stream(request.body())
}

/// A copy of a request where it may be sent twice.
pub(super) fn repeatable(request: &Request<Body>) -> Option<Request<Body>> {
    if !is_repeatable(request) {
        return None;
    }
    let mut copy = Request::new(Body::empty());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

/// Gives the request the form that HTTP/1 servers expect: `Host`, a target without authority, one `Cookie`, how long its body is,
/// `Upgrade`.
fn restore(request: &mut Request<Body>, upgrade: Option<&Upgrade>) {
    if let Some(authority) = request.uri().authority()
        && !request.headers().contains_key(HOST)
        && let Ok(host) = HeaderValue::try_from(authority.as_str())
    {
        request.headers_mut().insert(HOST, host);
    }
    let from_http2 = request.extensions().get::<FromHttp2>().is_some();
    if request.method() != Method::CONNECT
        && from_http2
        && let Some(path) = request.uri().path_and_query()
    {
        *request.uri_mut() = Uri::from(path.clone());
    }
    let has_body = upgrade.is_none() && !http_body::Body::is_end_stream(request.body());
    let mostly_has_one = matches!(
        *request.method(),
        Method::POST | Method::PUT | Method::PATCH
    );
    let headers = request.headers_mut();
    join_cookies(headers);
    // A server that declines an upgrade would take the next request for the body that this one has announced.
    if upgrade.is_some()
        && headers
            .get(CONTENT_LENGTH)
            .is_some_and(|length| length != "0")
    {
        headers.remove(CONTENT_LENGTH);
    }
    // Unless it is told, hyper leaves a GET's body out.
    if has_body && !headers.contains_key(CONTENT_LENGTH) {
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    // HTTP/2 need not say that there is none, and some HTTP/1 servers answer 411 to whoever does not (RFC 9110 §8.6).
    if from_http2 && mostly_has_one && !has_body && upgrade.is_none() {
        let none = HeaderValue::from_static("0");
        headers.entry(CONTENT_LENGTH).or_insert(none);
    }
    if let Some(Upgrade(Some(protocol))) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol.clone());
    }
}

/// In a request's extensions: it came as HTTP/2, so its target has an authority only for HTTP/2's sake.
#[derive(Debug, Clone, Copy)]
pub(super) struct FromHttp2;

/// HTTP/2 may split a cookie header, HTTP/1 must not (RFC 9113 §8.2.3).
pub(super) fn join_cookies(headers: &mut HeaderMap) {
    let mut cookies = headers.get_all(COOKIE).iter();
    if cookies.next().is_none() || cookies.next().is_none() {
        return;
    }
    let all: Vec<&[u8]> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if let Ok(joined) = HeaderValue::from_bytes(&all.join(&b"; "[..])) {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::metrics::Metrics;
    use crate::snapshot::MeshForm;
    use crate::supervise;
    use crate::testing::Authority;
    use crate::testing::apps::{LIMIT, eventually};
    use crate::testing::pair::{listener, mesh_address};
    use crate::tls::Form;
    use bytes::Bytes;
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::watch;

    #[test]
    fn a_post_of_http2_without_a_body_says_so() {
        let check = |method: Method, expected: Option<&str>| {
            let mut request = Request::new(Body::empty());
            *request.method_mut() = method;
            request.extensions_mut().insert(FromHttp2);
            restore(&mut request, None);
            let length = request.headers().get(CONTENT_LENGTH);
            let length = length.map(|length| length.to_str().unwrap());
            assert_eq!(length, expected, "{}", request.method());
        };
        check(Method::POST, Some("0"));
        check(Method::GET, None);
    }

    #[tokio::test]
    async fn an_answer_is_read_whole_whose_server_takes_no_more_of_the_request() {
        let application = Application::new(Vec::new(), LIMIT, supervise::tasks().0);
        let application = Arc::new(application);
        let (near, mut far) = tokio::io::duplex(64 * 1024);
        let sender = application.begin(near, None).await.unwrap();
        let answering = async move {
            far.read_exact(&mut [0; 1024]).await.unwrap();
            let head = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 32768\r\n\r\n";
            far.write_all(head).await.unwrap();
            far.write_all(&[b'!'; 32 * 1024]).await.unwrap();
        };
        let upload = Body::full(Bytes::from(vec![0; 1024 * 1024]));
        let request = Request::post("/").body(upload).unwrap();
        let queue = || Ok(());
        let asking = application.exchange_http1((sender, Duration::ZERO), None, request, &queue);
        let (response, ()) = tokio::join!(asking, answering);
        let response = response.unwrap();
        assert_eq!(response.status(), 413);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.len(), 32 * 1024);
        assert!(application.idle.lock().unwrap().is_empty());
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
            let (stream, _) = net::accept(&listener).await;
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
        let (http1, http2) = (way(Form::Http1), way(Form::Http2));
        let application = Application::secured(http1, http2, LIMIT, supervise::tasks().0);
        let application = Arc::new(application);
        let ask = || application.exchange(Request::new(Body::empty()), || Ok(()));
        tokio::select! {
            _ = ask() => panic!("nobody has answered"),
            called = calling => called.unwrap(),
        }
        left.send(()).unwrap();
        eventually("a connection that rests", || {
            !application.idle.lock().unwrap().is_empty()
        })
        .await;
        assert_eq!(ask().await.unwrap().status(), 204);
    }
}
