//! Plain echo servers: HTTP/1, HTTP/2 and gRPC on one port, and TCP.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The path whose response is [`LARGE_BODY`]. A number as the query repeats it, and the response
/// is then chunked if the request has `x-chunked`.
pub const LARGE_PATH: &str = "/large";
/// The payload of a large response, and of one write of a bulk transfer.
pub static LARGE_BODY: [u8; 64 * 1024] = [0; 64 * 1024];

type Body = http_body_util::combinators::BoxBody<Bytes, Infallible>;

/// A running echo server. Dropping it stops the server.
#[derive(Debug)]
pub struct Backend {
    address: SocketAddr,
    requests: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<()>,
}

impl Backend {
    /// Listens on `address` (port 0 for any), or fails. Every response includes `name`.
    pub async fn start(name: &str, address: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let requests = Arc::new(AtomicU64::new(0));
        let task = tokio::spawn(accept(listener, name.into(), Arc::clone(&requests)));
        Ok(Self {
            address,
            requests,
            task,
        })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of requests served.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, name: Arc<str>, requests: Arc<AtomicU64>) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        socket.set_nodelay(true).ok();
        let name = Arc::clone(&name);
        let requests = Arc::clone(&requests);
        connections.spawn(async move {
            let service = hyper::service::service_fn(move |request| {
                requests.fetch_add(1, Ordering::Relaxed);
                handle(request, Arc::clone(&name))
            });
            let server = auto::Builder::new(TokioExecutor::new());
            // A client disconnect is not an error of the server.
            server
                .serve_connection(TokioIo::new(socket), service)
                .await
                .ok();
        });
    }
}

/// Echoes the bytes of each read that follow its last zero. A client can thus send zeros in bulk,
/// and then one other byte to learn that they have arrived.
pub async fn echo_nonzero(mut socket: TcpStream) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let mut buffer = Vec::with_capacity(LARGE_BODY.len());
    while socket.read_buf(&mut buffer).await? > 0 {
        let echo = buffer.rsplit(|byte| *byte == 0).next();
        socket.write_all(echo.unwrap_or_default()).await?;
        buffer.clear();
    }
    Ok(())
}

/// Echoes a gRPC message with a status trailer, and describes any other request in JSON.
async fn handle(
    request: Request<Incoming>,
    name: Arc<str>,
) -> Result<Response<Body>, hyper::Error> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    if head.uri == LARGE_PATH {
        let body = Full::new(Bytes::from_static(&LARGE_BODY));
        return Ok(Response::new(body.boxed()));
    }
    if head.uri.path() == LARGE_PATH
        && let Some(Ok(count)) = head.uri.query().map(str::parse::<usize>)
    {
        let frames = (0..count).map(|_| Ok(Frame::data(Bytes::from_static(&LARGE_BODY))));
        let mut response = Response::new(StreamBody::new(tokio_stream::iter(frames)).boxed());
        let length = count * LARGE_BODY.len();
        if !head.headers.contains_key("x-chunked") {
            response
                .headers_mut()
                .insert("content-length", length.into());
        }
        return Ok(response);
    }
    let grpc = head
        .headers
        .get("content-type")
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if grpc {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", hyper::header::HeaderValue::from_static("0"));
        let frames = [
            Ok::<_, Infallible>(Frame::data(body)),
            Ok(Frame::trailers(trailers)),
        ];
        let body = StreamBody::new(tokio_stream::iter(frames)).boxed();
        let mut response = Response::new(body);
        response.headers_mut().insert(
            "content-type",
            hyper::header::HeaderValue::from_static("application/grpc"),
        );
        return Ok(response);
    }
    let headers: Vec<_> = head
        .headers
        .iter()
        .map(|(key, value)| (key.as_str(), String::from_utf8_lossy(value.as_bytes())))
        .collect();
    let text = serde_json::json!({
        "server": &*name,
        "method": head.method.as_str(),
        "uri": head.uri.to_string(),
        "version": format!("{:?}", head.version),
        "headers": headers,
        "body": String::from_utf8_lossy(&body),
    })
    .to_string();
    Ok(Response::new(Full::new(Bytes::from(text)).boxed()))
}
