//! The accepting sides: HTTP/1 and HTTP/2 connections of clients, each request given to a handler.

use super::application::{FromHttp2, join_cookies};
use super::body::Body;
use super::failure::{Asked, Failure};
use super::half_close::{Awaited, Client};
use super::headers::{is_grpc, listed};
use super::interim::{self, Interim};
use super::login::Login;
use super::mesh;
use super::upgrade::{self, Upgrade};
use crate::drain::Work;
use crate::net::Prefixed;
use crate::supervise::Tasks;
use crate::wire;
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use h2::Reason;
use h2::server::SendResponse;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Headers of one HTTP/1 message. Browsers and gateways send up to some fifty.
const HEADERS: usize = 128;

/// What is done with a request.
pub trait Handler: Clone + Send + Sync + 'static {
    /// Answers it; failures are answers too, but for those that the client must see as a stream, or a connection, that broke off.
    /// After an answer with `connection: close` the connection takes no other request, in HTTP/2, too.
    fn handle(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Reason>> + Send;
}

/// Serves one HTTP/1 connection until either side ends it, or a drain and the request under way have. `first` has been read from
/// it already. A client that has ended its half gets its answer.
// Neither this nor the next is `async`: a task would keep room for their arguments beside what becomes of them.
pub fn serve_http1<H: Handler>(
    first: Bytes,
    stream: TcpStream,
    work: Work,
    tasks: Tasks,
    handler: H,
) -> impl Future<Output = ()> {
    let awaited = Awaited::default();
    let io = Prefixed::new(first, Client::new(stream, &awaited));
    let never = std::future::pending();
    serve_http1_of(io, Some(awaited), work, tasks, never, handler)
}

/// The same of a proxy, which ends its half only where it ends the connection; what `ending` tells is as good as a drain.
pub fn serve_http1_until<I, H>(
    io: I,
    work: Work,
    tasks: Tasks,
    ending: impl Future<Output = ()>,
    handler: H,
) -> impl Future<Output = ()>
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    H: Handler,
{
    serve_http1_of(io, None, work, tasks, ending, handler)
}

/// `awaited`: where `io` itself finds out whether the client is gone.
async fn serve_http1_of<I, H>(
    io: I,
    awaited: Option<Awaited>,
    mut work: Work,
    tasks: Tasks,
    ending: impl Future<Output = ()>,
    handler: H,
) where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    H: Handler,
{
    let half_close = awaited.is_some();
    let served = Arc::new(Http1 {
        handler,
        tasks: Arc::new(tasks),
        work: work.clone(),
        awaited,
        login: OnceLock::new(),
    });
    let service = service_fn(move |mut request| {
        let served = served.clone();
        Login::mark(&mut request, &served.login);
        async move {
            served.wait(true);
            let answered = served.answer(request).await;
            served.wait(false);
            // The connection ends without an answer.
            answered.map_err(h2::Error::from)
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .auto_date_header(false)
        .half_close(half_close)
        .max_headers(HEADERS)
        .max_header_size(wire::HEAD)
        // Also what a client that does not read may leave lying here.
        .max_buf_size(2 * wire::HEAD)
        .serve_connection(TokioIo::new(io), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let told = async {
        tokio::select! {
            () = work.drained() => {}
            () = ending => {}
        }
    };
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = told => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP/1 connection closed");
    }
}

/// What the requests of one HTTP/1 connection share.
struct Http1<H> {
    handler: H,
    tasks: Arc<Tasks>,
    work: Work,
    awaited: Option<Awaited>,
    /// Empty until its client logs in.
    login: OnceLock<Login>,
}

impl<H: Handler> Http1<H> {
    /// Says whether a request waits for its answer.
    fn wait(&self, waits: bool) {
        if let Some(awaited) = &self.awaited {
            awaited.store(waits, Ordering::Relaxed);
        }
    }

    async fn answer(&self, mut request: Request<Incoming>) -> Result<Response<Body>, Reason> {
        let version = request.version();
        let Some(upgrade) = wanted_upgrade(&request) else {
            // To read a body that waits for a 100 is to ask for it.
            let tasks = (!interim::expects(request.headers())).then_some(&self.tasks);
            let request = request.map(|incoming| Body::http1(incoming, tasks));
            let mut response = self.handler.handle(request).await?;
            if version == Version::HTTP_10 {
                fit_http_1_0(&mut response);
            }
            return Ok(response);
        };
        let (read, pending) = upgrade::pending(hyper::upgrade::on(&mut request));
        request.extensions_mut().insert(upgrade.clone());
        let mut response = self.handler.handle(request.map(|_| read)).await?;
        if upgrade.begins(response.status()) {
            let body = std::mem::replace(response.body_mut(), Body::empty());
            // The task of the connection ends now; a drain waits for this one.
            let work = self.work.clone();
            self.tasks
                .spawn(pending.run(body).map(move |()| drop(work)));
            if upgrade.0.is_some() {
                response
                    .headers_mut()
                    .insert(CONNECTION, HeaderValue::from_static("upgrade"));
            }
        }
        Ok(response)
    }
}

/// hyper lets an HTTP/1.0 client that asks for it keep its connection, and says so, where the answer's version is 1.1. An answer without a
/// length ends with its connection.
fn fit_http_1_0(response: &mut Response<Body>) {
    let headers = response.headers();
    let has_length = headers.contains_key(CONTENT_LENGTH)
        || http_body::Body::size_hint(response.body())
            .exact()
            .is_some();
    let is_last = headers.contains_key(CONNECTION);
    *response.version_mut() = match has_length && !is_last {
        true => Version::HTTP_11,
        false => Version::HTTP_10,
    };
}

/// What the client wants the connection to become. A request with a body of its own is never upgraded: its bytes and those
/// of the new protocol could not be told apart on the way.
fn wanted_upgrade(request: &Request<Incoming>) -> Option<Upgrade> {
    if request.method() == Method::CONNECT {
        return Some(Upgrade(None));
    }
    let protocols = offered(request.headers())?;
    let whole =
        http_body::Body::is_end_stream(request.body()) && request.version() == Version::HTTP_11;
    (whole && names_upgrade(request.headers())).then_some(Upgrade(Some(protocols)))
}

/// Without HTTP/2 in clear text, which concerns one hop alone. Some clients offer it with their first request (Java's, `curl
/// --http2`), and are answered in HTTP/1, as by a server that does not know it (RFC 9110 §7.8, RFC 9113 §3.1).
fn offered(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = listed(headers, UPGRADE).filter(|one| !one.eq_ignore_ascii_case("h2c"));
    let protocols: Vec<_> = protocols.collect();
    let named = (!protocols.is_empty()).then(|| protocols.join(", "))?;
    HeaderValue::try_from(named).ok()
}

fn names_upgrade(headers: &HeaderMap) -> bool {
    listed(headers, CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"))
}

/// Serves one HTTP/2 connection of somebody outside the mesh until either side ends it, or a drain and what is under way have.
pub async fn serve_http2<I, H>(io: I, work: Work, handler: H)
where
    I: AsyncRead + AsyncWrite + Unpin,
    H: Handler,
{
    let (client, ending) = (wire::Client::Unknown, std::future::pending());
    serve_http2_of(io, client, work, ending, handler).await;
}

/// The same of a workload, the own one or one that is verified; what `ending` tells is as good as a drain.
pub async fn serve_http2_until<I, H>(
    io: I,
    work: Work,
    ending: impl Future<Output = ()>,
    handler: H,
) where
    I: AsyncRead + AsyncWrite + Unpin,
    H: Handler,
{
    serve_http2_of(io, wire::Client::Workload, work, ending, handler).await;
}

async fn serve_http2_of<I, H>(
    io: I,
    client: wire::Client,
    work: Work,
    ending: impl Future<Output = ()>,
    handler: H,
) where
    I: AsyncRead + AsyncWrite + Unpin,
    H: Handler,
{
    let last = Notify::new();
    let ending = async {
        tokio::select! {
            () = ending => {}
            () = last.notified() => {}
        }
    };
    let answering = |stream| answer_http2(&handler, &last, stream);
    let ended = wire::serve(io, client, work, ending, answering).await;
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP/2 connection closed");
    }
}

async fn answer_http2<H: Handler>(handler: &H, last: &Notify, stream: wire::Stream) {
    let (mut parts, body) = stream.request.into_parts();
    parts.version = Version::HTTP_2;
    parts.extensions.insert(FromHttp2);
    wire::forget_own(&mut parts.headers);
    // Routes and applications must see the same host (RFC 9113 §8.3.1).
    if parts.uri.authority().is_some() {
        parts.headers.remove(HOST);
    }
    // Routes and balancers look at the header as a whole.
    join_cookies(&mut parts.headers);
    if mesh::restore_upgrade(&mut parts).is_none() {
        return send(
            stream.respond,
            Failure::BadRequest.response(Asked::default()),
        )
        .await;
    }
    let interim = Interim::wanted(&mut parts);
    let extended = matches!(parts.extensions.get::<Upgrade>(), Some(Upgrade(Some(_))));
    let request = Request::from_parts(parts, Body::http2(body));
    let handling = handler.handle(request).map_ok(|mut response| {
        // No answer may say it here (RFC 9113 §8.2.2).
        if response.headers_mut().remove(CONNECTION).is_some() {
            last.notify_one();
        }
        match extended {
            true => switched(response),
            false => response,
        }
    });
    answer(stream.respond, interim, handling).await;
}

/// The answer to an extended CONNECT: 200 begins the other protocol (RFC 8441 §5), so a server that has declined by another
/// success must not be heard with that (RFC 9220 §3).
fn switched(mut response: Response<Body>) -> Response<Body> {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().remove(UPGRADE);
        *response.status_mut() = StatusCode::OK;
    } else if response.status().is_success() {
        *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
    }
    response
}

/// Answers a stream with what `handling` brings, or resets it, unless the client loses interest before. `interim` tells when
/// the client is to send its body.
pub async fn answer(
    mut respond: SendResponse<Bytes>,
    interim: Option<Interim>,
    handling: impl Future<Output = Result<Response<Body>, Reason>>,
) {
    let mut handling = pin!(handling);
    if let Some(interim) = interim {
        tokio::select! {
            biased;
            answered = handling.as_mut() => return end(respond, answered).await,
            () = interim.told() => {}
            _ = poll_fn(|context| respond.poll_reset(context)) => return,
        }
        let mut go_ahead = Response::new(());
        *go_ahead.status_mut() = StatusCode::CONTINUE;
        if let Err(error) = respond.send_informational(go_ahead) {
            tracing::debug!(%error, "client disconnected before 100 Continue was sent");
        }
    }
    let answered = tokio::select! {
        biased;
        // First: a client that gives up breaks its request off, too, and that would pass for the server's failure.
        _ = poll_fn(|context| respond.poll_reset(context)) => return,
        answered = handling => answered,
    };
    end(respond, answered).await;
}

async fn end(mut respond: SendResponse<Bytes>, answered: Result<Response<Body>, Reason>) {
    match answered {
        Ok(response) => send(respond, response).await,
        Err(reason) => respond.send_reset(reason),
    }
}

async fn send(mut respond: SendResponse<Bytes>, response: Response<Body>) {
    let (mut parts, body) = response.into_parts();
    // An application's own would make its answer the beginning of another protocol.
    parts.headers.remove(wire::UPGRADE);
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        parts.status = StatusCode::OK;
        if let Some(agreed) = parts.headers.remove(UPGRADE) {
            parts.headers.insert(wire::UPGRADE, agreed);
        }
    }
    parts.version = Version::HTTP_2;
    let body = match is_grpc(&parts.headers) {
        true => body.with_status(),
        false => body,
    };
    let empty = http_body::Body::is_end_stream(&body);
    let sent = match respond.send_response(Response::from_parts(parts, ()), empty) {
        Ok(_) if empty => return,
        // A client that hears CANCEL takes it for its own doing.
        Ok(stream) => wire::Send::new(stream, body, Reason::INTERNAL_ERROR)
            .await
            .map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = sent {
        tracing::debug!(error, "cannot send the complete response");
    }
}
