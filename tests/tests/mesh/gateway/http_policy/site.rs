//! A backend under `/site` whose responses a test controls, and a client that streams.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};

use anyhow::Context;
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use maille_tests::gateway::{HttpVersion, http_route, prefix_rule, unmeshed_service};
use maille_tests::mesh::{self, HOST};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};

use crate::gateway::fixture::{Fixture, TIMEOUT};

pub(super) const VERSIONS: [HttpVersion; 2] = [HttpVersion::Http1, HttpVersion::Http2];
/// The content of `/site/text`. It is larger than a flow control window.
pub(super) static TEXT: LazyLock<String> =
    LazyLock::new(|| (0..40_000).map(|line| format!("line {line}\n")).collect());

type Body = BoxBody<Bytes, io::Error>;
/// The writer of a body. An error aborts the body.
pub(super) type BodyWriter = mpsc::Sender<io::Result<Bytes>>;

pub(super) struct Site {
    pub(super) address: SocketAddr,
    /// The request bodies that `/site/upload` has received to their end.
    pub(super) uploads: Arc<AtomicU32>,
    streams: mpsc::UnboundedReceiver<BodyWriter>,
}

impl Site {
    /// Starts the server, with the Service and the route `site`.
    pub(super) async fn start(fixture: &Fixture) -> anyhow::Result<Site> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (opened, streams) = mpsc::unbounded_channel();
        let (address, uploads) = (listener.local_addr()?, Arc::<AtomicU32>::default());
        let counter = uploads.clone();
        let service =
            hyper::service::service_fn(move |it| respond(it, opened.clone(), counter.clone()));
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (server, service) = (auto::Builder::new(TokioExecutor::new()), service.clone());
                socket.set_nodelay(true).ok();
                tokio::spawn(async move {
                    server.serve_connection(TokioIo::new(socket), service).await
                });
            }
        });
        let route = http_route("site", &[prefix_rule("/site", "site")]);
        fixture
            .apply(&[unmeshed_service("site", "http", address), route])
            .await?;
        fixture.http.await_status("GET /site/text", 200).await?;
        Ok(Site {
            address,
            uploads,
            streams,
        })
    }

    /// Returns the writer of the next response to `/site/events`.
    pub(super) async fn next_stream(&mut self) -> anyhow::Result<BodyWriter> {
        timeout(TIMEOUT, self.streams.recv())
            .await?
            .context("the server has stopped")
    }
}

/// A request header `x-set-NAME` becomes the response header `NAME`.
async fn respond(
    request: Request<Incoming>,
    opened: mpsc::UnboundedSender<BodyWriter>,
    uploads: Arc<AtomicU32>,
) -> anyhow::Result<Response<Body>> {
    let (head, content) = request.into_parts();
    let (content_type, body) = match head.uri.path() {
        "/site/text" => ("text/plain; charset=utf-8", full(TEXT.as_str())),
        "/site/short" => ("text/plain", full("short")),
        "/site/events" => {
            let (writer, body) = channel();
            opened.send(writer)?;
            ("text/event-stream", body)
        }
        "/site/upload" => {
            let length = content.collect().await?.to_bytes().len();
            uploads.fetch_add(1, Ordering::SeqCst);
            ("text/plain", full(length.to_string()))
        }
        "/site/silent" => std::future::pending().await,
        _ => {
            let names = ["x-code", "x-format", "x-original-uri", "cookie"];
            let values = names.map(|name| head.headers.get(name));
            let page = format!("{} {} {values:?}", head.method, head.uri);
            ("text/html", full(page))
        }
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert("content-type", content_type.parse()?);
    for (name, value) in &head.headers {
        if let Some(name) = name.as_str().strip_prefix("x-set-") {
            headers.insert(name.parse::<http::HeaderName>()?, value.clone());
        }
    }
    Ok(response)
}

/// Returns a body with a length.
pub(super) fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into()).map_err(io::Error::other).boxed()
}

/// Returns a body without a length, which HTTP/1 sends in chunks.
pub(super) fn channel() -> (BodyWriter, Body) {
    let (writer, chunks) = mpsc::channel(1);
    let frames = ReceiverStream::new(chunks).map(|it: io::Result<Bytes>| it.map(Frame::data));
    (writer, BodyExt::boxed(StreamBody::new(frames)))
}

/// Sends a request in the syntax of [`mesh::request`], and returns at the head of the response.
pub(super) async fn send(
    fixture: &Fixture,
    version: HttpVersion,
    line: &str,
    body: Body,
) -> anyhow::Result<Response<Incoming>> {
    let mut request = mesh::request(line)?.map(|_| body);
    let io = TokioIo::new(fixture.http.open_tcp().await?);
    let response = if version == HttpVersion::Http1 {
        let (mut sender, connection) = http1::handshake(io).await?;
        tokio::spawn(connection);
        timeout(TIMEOUT, sender.send_request(request)).await
    } else {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        request.headers_mut().remove("host");
        *request.uri_mut() = format!("http://{HOST}{}", request.uri()).parse()?;
        timeout(TIMEOUT, sender.send_request(request)).await
    };
    let context = || format!("`{line}` in {version:?}");
    response.with_context(context)?.with_context(context)
}

/// Returns the next data of a body, or `None` at its end. Fails if the body is aborted.
pub(super) async fn next_data(body: &mut Incoming) -> anyhow::Result<Option<Bytes>> {
    let frame = timeout(TIMEOUT, body.frame())
        .await
        .expect("the body is delayed");
    Ok(frame.transpose()?.and_then(|frame| frame.into_data().ok()))
}
