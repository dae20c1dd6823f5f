//! The application behind the proxies. It responds at random, over HTTP/1, HTTP/2 and gRPC.

use std::convert::Infallible;
use std::net::SocketAddr;

use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use maille_tests::opaque;
use rand::RngExt;
use tokio::net::TcpStream;

use crate::messages::Field::{Constant, Random};
use crate::messages::{self, Head};

/// A header of every response, by which a client tells it from a proxy's error.
pub(crate) const MARKER: &str = "x-served-by";
pub(crate) const GRPC: &str = "application/grpc";

const HEADS: [Head; 3] = [
    &[],
    &[
        ("content-type", Constant("application/problem+json")),
        ("server", Constant("gunicorn")),
        ("x-request-id", Random(36)),
    ],
    &[
        ("content-type", Constant("text/html; charset=utf-8")),
        ("cache-control", Constant("no-store")),
        ("access-control-allow-origin", Constant("*")),
        ("last-modified", Constant("Tue, 15 Dec 2026 08:12:31 GMT")),
        ("permissions-policy", Constant("camera=(), geolocation=()")),
        ("x-powered-by", Constant("Express")),
        ("vary", Constant("Origin")),
        ("etag", Random(24)),
        ("set-cookie", Random(160)),
        ("set-cookie", Random(40)),
        ("server-timing", Random(60)),
    ],
];
const GRPC_HEAD: Head = &[("content-type", Constant(GRPC))];
const GRPC_TRAILERS: Head = &[("grpc-status", Constant("0"))];

type Body = BoxBody<Bytes, Infallible>;

/// Starts a server, and returns its address.
pub(crate) async fn start() -> std::io::Result<SocketAddr> {
    opaque::serve(serve).await
}

async fn serve(socket: TcpStream) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let service = hyper::service::service_fn(respond);
    let server = auto::Builder::new(TokioExecutor::new());
    let result = server.serve_connection(TokioIo::new(socket), service).await;
    result.map_err(std::io::Error::other)
}

async fn respond(request: Request<Incoming>) -> anyhow::Result<Response<Body>> {
    let (head, upload) = request.into_parts();
    upload.collect().await?;
    let mut response = match head.headers.get(CONTENT_TYPE) {
        Some(kind) if kind == GRPC => grpc_response(&mut rand::rng())?,
        _ => http_response(&mut rand::rng())?,
    };
    let marker = HeaderValue::from_static("application");
    response.headers_mut().insert(MARKER, marker);
    Ok(response)
}

fn http_response(random: &mut impl RngExt) -> anyhow::Result<Response<Body>> {
    let (status, body) = match random.random_range(0..200) {
        0 => (StatusCode::BAD_GATEWAY, Empty::new().boxed()),
        1..6 => (StatusCode::NOT_FOUND, whole_body(random)),
        6..11 => (StatusCode::NO_CONTENT, Empty::new().boxed()),
        11..16 => (StatusCode::NOT_MODIFIED, Empty::new().boxed()),
        16..46 => (StatusCode::OK, stream(pieces(random))),
        _ => (StatusCode::OK, whole_body(random)),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let head = HEADS[random.random_range(0..HEADS.len())];
    *response.headers_mut() = messages::headers(head, random)?;
    Ok(response)
}

fn grpc_response(random: &mut impl RngExt) -> anyhow::Result<Response<Body>> {
    let mut frames = if random.random_ratio(1, 10) {
        pieces(random)
    } else {
        vec![Frame::data(messages::body(random))]
    };
    frames.push(Frame::trailers(messages::headers(GRPC_TRAILERS, random)?));
    let mut response = Response::new(stream(frames));
    *response.headers_mut() = messages::headers(GRPC_HEAD, random)?;
    Ok(response)
}

fn whole_body(random: &mut impl RngExt) -> Body {
    Full::new(messages::body(random)).boxed()
}

fn pieces(random: &mut impl RngExt) -> Vec<Frame<Bytes>> {
    let count = random.random_range(1..=4);
    Vec::from_iter((0..count).map(|_| Frame::data(messages::body(random))))
}

/// Returns a body of unknown length, which HTTP/1 sends in chunks.
fn stream(frames: Vec<Frame<Bytes>>) -> Body {
    StreamBody::new(tokio_stream::iter(frames.into_iter().map(Ok))).boxed()
}
