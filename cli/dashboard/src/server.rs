//! The dashboard's HTTP server. Its connections are polled by one task, like the rest of the CLI.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cli_core::failure::{Exit, Failure, Outcome};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};

use super::access::{SECURITY_HEADERS, Token};
use super::graph::LayoutCache;
use super::location::{Location, Page};
use super::source::Source;
use super::taps::{IDLE_TIMEOUT, Taps};
use super::{frame, pages};

/// A browser opens six connections for all its tabs.
const MAX_CONNECTIONS: usize = 64;
/// Closes connections that send no request, so that they cannot use up that limit.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

const HTML: &str = "text/html; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
/// The path, content type and content of each static file.
const ASSETS: [(&str, &str, &str); 3] = [
    (
        "app.js",
        "text/javascript; charset=utf-8",
        include_str!("assets/app.js"),
    ),
    (
        "style.css",
        "text/css; charset=utf-8",
        include_str!("assets/style.css"),
    ),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

type Body = Full<Bytes>;

pub(super) struct Server {
    token: Token,
    source: Source,
    layouts: LayoutCache,
    taps: Taps,
}

impl Server {
    pub(super) fn new(token: Token, source: Source) -> Self {
        Self {
            token,
            source,
            layouts: LayoutCache::default(),
            taps: Taps::default(),
        }
    }

    pub(super) async fn accept(&self, listener: TcpListener) -> Outcome {
        let mut connections = FuturesUnordered::new();
        let mut sweeps = tokio::time::interval(IDLE_TIMEOUT);
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => connections.push(Box::pin(self.serve(stream))),
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
                    Err(error) => return Err(Failure::failed("cannot accept a connection").caused_by(error)),
                },
                Some(()) = connections.next() => {}
                _ = sweeps.tick() => self.taps.stop_idle(),
            }
        }
    }

    async fn serve(&self, stream: TcpStream) {
        let service = service_fn(|request| async move {
            let mut response = self.respond(&request).await;
            let headers =
                SECURITY_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
            response.headers_mut().extend(headers);
            Ok::<_, Infallible>(response)
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT);
        // A browser that leaves a page resets its connections.
        drop(
            builder
                .serve_connection(TokioIo::new(stream), service)
                .await,
        );
    }

    async fn respond(&self, request: &Request<Incoming>) -> Response<Body> {
        let path = match self.token.admit(request) {
            Ok(path) => path,
            Err(reason) => return full(StatusCode::FORBIDDEN, TEXT, reason),
        };
        let query = request.uri().query().unwrap_or_default();
        let asset = ASSETS.iter().find(|(name, ..)| *name == path);
        match (request.method(), asset, Page::parse(path)) {
            (&Method::GET, Some((_, kind, content)), _) => full(StatusCode::OK, kind, *content),
            (&Method::GET, _, Some(page)) => self.page(&Location::new(page, query)).await,
            (&Method::POST, ..) if path == "tap" => {
                self.tap(&Location::new(Page::Resource, query)).await
            }
            _ => full(StatusCode::NOT_FOUND, TEXT, "There is no such page."),
        }
    }

    async fn page(&self, location: &Location) -> Response<Body> {
        let content = match location.page {
            Page::Graph => pages::graph(location, &self.source, &self.layouts).await,
            Page::List => pages::list(location, &self.source).await,
            Page::Resource => pages::resource(location, &self.source).await,
            Page::Why => pages::why(location, &self.source).await,
            Page::ControlPlane => pages::control_plane(location, &self.source).await,
        };
        let status = content.as_ref().map_or_else(status_of, |_| StatusCode::OK);
        let content = content.unwrap_or_else(|failure| frame::error(location, &failure));
        full(status, HTML, frame::page(location, content).into_string())
    }

    async fn tap(&self, location: &Location) -> Response<Body> {
        match self.taps.poll(location, &self.source).await {
            Ok(rows) => full(StatusCode::OK, HTML, rows.into_string()),
            Err(failure) => full(status_of(&failure), TEXT, failure.to_string()),
        }
    }
}

fn status_of(failure: &Failure) -> StatusCode {
    match failure.exit() {
        Exit::Usage | Exit::Refused => StatusCode::BAD_REQUEST,
        Exit::NotFound => StatusCode::NOT_FOUND,
        Exit::Denied => StatusCode::FORBIDDEN,
        Exit::Failed | Exit::Unreachable | Exit::Interrupted => StatusCode::BAD_GATEWAY,
    }
}

fn full(status: StatusCode, kind: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Full::new(content.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
