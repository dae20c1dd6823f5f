//! A fault-injecting test server. It follows request headers, counts requests, and echoes what it
//! received.
//!
//! - `x-reply-status: 503` sets the status.
//! - `x-reply-delay: 200` first waits that many milliseconds.
//! - `x-reply-close: 1` closes the connection without a response.
//! - `x-reply-refuse: 1` refuses the stream (HTTP/2 only).
//! - `x-reply-header: name=value` adds a response header.
//! - `x-reply-grpc-status: 14` sets the status of a gRPC call.
//! - `x-fail-first: 2` limits the fault to the first two attempts with the same `x-key`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

type Body = BoxBody<Bytes, AbortReason>;

/// The reason for aborting a request without a response.
#[derive(Debug, thiserror::Error)]
enum AbortReason {
    #[error("closing the connection, as requested")]
    Closed,
    #[error("refusing the stream, as requested")]
    Refused(#[source] h2::Error),
    #[error("the request is unreadable, or specifies an invalid response")]
    Invalid,
}

#[derive(Debug, Default)]
struct AppState {
    requests: AtomicU64,
    fails: AtomicBool,
    holding: watch::Sender<bool>,
    attempts: Mutex<BTreeMap<String, u64>>,
}

/// A running test server. Dropping it stops the server.
#[derive(Debug)]
pub struct Application {
    address: SocketAddr,
    state: Arc<AppState>,
    task: tokio::task::JoinHandle<()>,
}

impl Application {
    /// Listens on a free port of 127.0.0.1, or fails. Every response includes `name`.
    pub async fn start(name: &str) -> std::io::Result<Application> {
        Application::start_at(name, crate::ports::free()).await
    }

    /// Listens on `address`, or fails.
    pub async fn start_at(name: &str, address: SocketAddr) -> std::io::Result<Application> {
        let listener = TcpListener::bind(address).await?;
        let state = Arc::new(AppState::default());
        let task = tokio::spawn(accept(listener, name.into(), Arc::clone(&state)));
        Ok(Application {
            address,
            state,
            task,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of requests received.
    pub fn requests(&self) -> u64 {
        self.state.requests.load(Ordering::Relaxed)
    }

    /// Returns the number of requests received with this `x-key`.
    pub fn attempts(&self, key: &str) -> u64 {
        let attempts = self
            .state
            .attempts
            .lock()
            .expect("the lock is not poisoned");
        attempts.get(key).copied().unwrap_or_default()
    }
}

impl Application {
    /// Sets whether every request gets a 500 response.
    pub fn fail(&self, fails: bool) {
        self.state.fails.store(fails, Ordering::Relaxed);
    }

    /// Sets whether responses are held back. Clearing it releases the held ones.
    pub fn hold(&self, holding: bool) {
        self.state.holding.send_replace(holding);
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, name: Arc<str>, state: Arc<AppState>) {
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let (name, state) = (Arc::clone(&name), Arc::clone(&state));
        connections.spawn(async move {
            let service = hyper::service::service_fn(move |request| {
                handle(request, Arc::clone(&name), Arc::clone(&state))
            });
            // A client disconnect or a requested abort is not an error of the server.
            auto::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service)
                .await
                .ok();
        });
    }
}

/// The behaviour that a request's headers specify.
struct Directives {
    status: u16,
    delay: Duration,
    close: bool,
    refuse: bool,
    grpc_status: String,
}

impl Directives {
    fn from_headers(headers: &HeaderMap, attempt: u64) -> Directives {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let number = |name: &str| text(name).and_then(|text| text.parse::<u64>().ok());
        let is_faulty = number("x-fail-first").is_none_or(|first| attempt <= first);
        let status = number("x-reply-status").and_then(|status| u16::try_from(status).ok());
        let delay = Duration::from_millis(number("x-reply-delay").unwrap_or_default());
        if is_faulty {
            let grpc_status = text("x-reply-grpc-status").unwrap_or("0").to_owned();
            Directives {
                status: status.unwrap_or(200),
                delay,
                close: text("x-reply-close").is_some(),
                refuse: text("x-reply-refuse").is_some(),
                grpc_status,
            }
        } else {
            Directives {
                status: 200,
                delay: Duration::ZERO,
                close: false,
                refuse: false,
                grpc_status: "0".into(),
            }
        }
    }
}

async fn handle(
    request: Request<Incoming>,
    name: Arc<str>,
    state: Arc<AppState>,
) -> Result<Response<Body>, AbortReason> {
    state.requests.fetch_add(1, Ordering::Relaxed);
    let (head, body) = request.into_parts();
    let body = body
        .collect()
        .await
        .map_err(|_| AbortReason::Invalid)?
        .to_bytes();
    let key = head
        .headers
        .get("x-key")
        .and_then(|key| key.to_str().ok())
        .unwrap_or_default();
    let attempt = {
        let mut attempts = state.attempts.lock().expect("the lock is not poisoned");
        let entry = attempts.entry(key.to_owned()).or_default();
        *entry += 1;
        *entry
    };
    let mut directives = Directives::from_headers(&head.headers, attempt);
    if state.fails.load(Ordering::Relaxed) {
        directives.status = 500;
    }
    let mut hold_rx = state.holding.subscribe();
    hold_rx.wait_for(|holding| !holding).await.ok();
    tokio::time::sleep(directives.delay).await;
    if directives.close {
        return Err(AbortReason::Closed);
    }
    if directives.refuse {
        // hyper resets the stream with the reason in the error's source.
        return Err(AbortReason::Refused(h2::Reason::REFUSED_STREAM.into()));
    }
    let grpc = head
        .headers
        .get("content-type")
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if grpc {
        return Ok(grpc_response(body, &directives));
    }
    let headers: Vec<_> = head
        .headers
        .iter()
        .map(|(key, value)| (key.as_str(), String::from_utf8_lossy(value.as_bytes())))
        .collect();
    let text = serde_json::json!({
        "server": &*name,
        "method": head.method.as_str(),
        "path": head.uri.path_and_query().map(ToString::to_string),
        "version": format!("{:?}", head.version),
        "headers": headers,
        "attempt": attempt,
        "body": String::from_utf8_lossy(&body),
    })
    .to_string();
    let mut response = Response::new(
        Full::new(Bytes::from(text))
            .map_err(|never| match never {})
            .boxed(),
    );
    *response.status_mut() =
        hyper::StatusCode::from_u16(directives.status).map_err(|_| AbortReason::Invalid)?;
    for value in head.headers.get_all("x-reply-header") {
        if let Some((name, value)) = value.to_str().ok().and_then(|text| text.split_once('=')) {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| AbortReason::Invalid)?;
            response.headers_mut().append(
                name,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| AbortReason::Invalid)?,
            );
        }
    }
    Ok(response)
}

/// Echoes the message with the status in the trailers. A failed call gets a trailers-only response.
fn grpc_response(body: Bytes, directives: &Directives) -> Response<Body> {
    let status =
        HeaderValue::from_str(&directives.grpc_status).unwrap_or(HeaderValue::from_static("2"));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", status.clone());
    let frames = [Ok(Frame::data(body)), Ok(Frame::trailers(trailers))];
    let failed = directives.grpc_status != "0";
    let body = if failed {
        Full::default().map_err(|never| match never {}).boxed()
    } else {
        StreamBody::new(tokio_stream::iter(frames)).boxed()
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    if failed {
        headers.insert("grpc-status", status);
    }
    response
}
