//! The application behind the proxies. A query that ends in `size=N` gets a body of N bytes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, ETAG, HeaderValue, SET_COOKIE};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use maille_tests::opaque;
use tokio::net::TcpStream;

/// The path whose response is always 503.
pub(super) const UNAVAILABLE_PATH: &str = "/api/unavailable";
/// The prefix of the paths whose responses have a web site's headers.
pub(super) const SITE_PREFIX: &str = "/shop/";

/// The size of the largest body.
pub(super) const MAX_BODY: usize = 4 << 20;

static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![b'x'; MAX_BODY]);
const SITE_HEADERS: [(&str, &str); 7] = [
    ("cache-control", "private, max-age=0, must-revalidate"),
    ("vary", "Accept-Encoding, Cookie"),
    ("strict-transport-security", "max-age=31536000"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "SAMEORIGIN"),
    ("referrer-policy", "strict-origin-when-cross-origin"),
    (
        "content-security-policy",
        "default-src 'self'; img-src 'self' data: https://cdn.shop.example; script-src 'self' \
         https://cdn.shop.example; frame-ancestors 'self'",
    ),
];

/// One endpoint of the application, for HTTP/1 and HTTP/2.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    requests: Arc<AtomicU64>,
}

impl Origin {
    pub(super) async fn start() -> anyhow::Result<Origin> {
        let requests = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&requests);
        let address = opaque::serve(move |socket| serve(socket, Arc::clone(&counter))).await?;
        Ok(Origin { address, requests })
    }

    /// Returns the number of requests since the previous call.
    pub(super) fn take_requests(&self) -> u64 {
        self.requests.swap(0, Ordering::Relaxed)
    }
}

pub(super) fn body(size: usize) -> Full<Bytes> {
    Full::new(Bytes::from_static(&FILLER[..size]))
}

async fn serve(socket: TcpStream, requests: Arc<AtomicU64>) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let service = hyper::service::service_fn(move |request| {
        requests.fetch_add(1, Ordering::Relaxed);
        respond(request)
    });
    let server = auto::Builder::new(TokioExecutor::new());
    let result = server.serve_connection(TokioIo::new(socket), service).await;
    result.map_err(std::io::Error::other)
}

async fn respond(request: Request<Incoming>) -> std::io::Result<Response<Full<Bytes>>> {
    let (head, upload) = request.into_parts();
    upload.collect().await.map_err(std::io::Error::other)?;
    let size = head.uri.query().and_then(|it| it.rsplit_once("size="));
    let size = size.and_then(|(_, size)| size.parse().ok()).unwrap_or(0);
    let mut response = Response::builder().header(CONTENT_TYPE, "application/json");
    if head.uri.path() == UNAVAILABLE_PATH {
        response = response.status(StatusCode::SERVICE_UNAVAILABLE);
    }
    if head.uri.path().starts_with(SITE_PREFIX) {
        for (name, value) in SITE_HEADERS {
            response = response.header(name, HeaderValue::from_static(value));
        }
        let id: u128 = rand::random();
        response = response
            .header(ETAG, format!("W/\"{id:032x}\""))
            .header(SET_COOKIE, format!("visit={id:032x}; Path=/; Secure"));
    }
    response.body(body(size)).map_err(std::io::Error::other)
}
