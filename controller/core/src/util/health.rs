//! Health endpoints over plain HTTP (`/live`, `/ready`, `/serving`, `/metrics`), and readiness
//! tracking.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tracing::{debug, warn};
use xds_api::runtime::exposition::negotiate;

use crate::util::connection_limit::ConnectionLimiter;
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;

/// Limit on concurrent connections. Kubelets and scrapers need only a few. The kubelet must get
/// through even during an attack, because it kills a controller that does not respond.
const MAX_CONNECTIONS: usize = 64;
/// Timeout for reading request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The conditions that the process waits for before it is ready. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    pending: Arc<Mutex<BTreeMap<u64, String>>>,
    next_id: Arc<AtomicU64>,
    /// Whether the process has ever been ready.
    was_ready: Arc<AtomicBool>,
}

impl Readiness {
    /// Marks the process unready until the guard is cleared. `/ready` shows the reason.
    pub fn wait_for(&self, reason: impl Into<String>) -> NotReadyGuard {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.reasons().insert(id, reason.into());
        NotReadyGuard {
            readiness: self.clone(),
            id,
        }
    }

    /// Returns why the process is not ready, or nothing if it is.
    pub(crate) fn pending_reasons(&self) -> Vec<String> {
        self.reasons().values().cloned().collect()
    }

    /// Whether the process has ever been ready. From then on it serves its last known state, even
    /// while unready.
    pub fn is_serving(&self) -> bool {
        self.was_ready.load(Ordering::Relaxed)
    }

    fn reasons(&self) -> parking_lot::MutexGuard<'_, BTreeMap<u64, String>> {
        self.pending.lock()
    }
}

/// Guard that keeps the process unready until it is cleared. Dropping it does not clear it, so a
/// failed start or a stopped task never makes the process ready.
#[derive(Debug)]
#[must_use = "the process stays unready until the guard is cleared"]
pub struct NotReadyGuard {
    readiness: Readiness,
    id: u64,
}

impl NotReadyGuard {
    /// Removes the reason.
    pub fn clear(self) {
        let mut reasons = self.readiness.reasons();
        reasons.remove(&self.id);
        if reasons.is_empty() {
            self.readiness.was_ready.store(true, Ordering::Relaxed);
        }
    }
}

/// Serves the health endpoints until the stage stops.
pub fn serve(stage: &Stage, listener: TcpListener, readiness: Readiness, metrics: Metrics) {
    let accept = accept(stage.clone(), listener, ProbeHandler { readiness, metrics });
    stage.spawn_until_stopped("health", accept);
}

#[derive(Debug, Clone)]
struct ProbeHandler {
    readiness: Readiness,
    metrics: Metrics,
}

async fn accept(stage: Stage, listener: TcpListener, handler: ProbeHandler) {
    let mut limiter = ConnectionLimiter::new(MAX_CONNECTIONS);
    let stopping = stage.stopping();
    loop {
        let (socket, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely out of file descriptors. Sleep to avoid a busy loop.
                warn!(failure = %error, "cannot accept a connection on the health port");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let (handler, cancel) = (handler.clone(), limiter.admit(&stopping));
        stage.spawn("health connection", async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = serve_connection(socket, from, handler) => cancel.cancel(),
            }
        });
    }
}

async fn serve_connection(socket: tokio::net::TcpStream, from: SocketAddr, handler: ProbeHandler) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = handler.respond(&request);
        async move { Ok::<_, Infallible>(response) }
    });
    let result = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .keep_alive(true)
        .serve_connection(TokioIo::new(socket), service)
        .await;
    if let Err(error) = result {
        debug!(%from, failure = %error, "a connection to the health port failed");
    }
}

impl ProbeHandler {
    fn respond(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let (method, path) = (request.method(), request.uri().path());
        if method != Method::GET && method != Method::HEAD {
            return text_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed; use GET or HEAD\n",
            );
        }
        match path {
            "/live" => text_response(StatusCode::OK, "live\n"),
            "/ready" => {
                let reasons = self.readiness.pending_reasons();
                if reasons.is_empty() {
                    text_response(StatusCode::OK, "ready\n")
                } else {
                    text_response(
                        StatusCode::SERVICE_UNAVAILABLE,
                        format!("not ready: {}\n", reasons.join("; ")),
                    )
                }
            }
            "/serving" if self.readiness.is_serving() => text_response(StatusCode::OK, "serving\n"),
            "/serving" => text_response(
                StatusCode::SERVICE_UNAVAILABLE,
                "not serving: the controller has not been ready yet; see /ready\n",
            ),
            "/metrics" => match self.metrics.encode() {
                Ok(text) => {
                    let accept = request.headers().get(header::ACCEPT);
                    let (kind, body) = negotiate(accept.map_or(&[], |it| it.as_bytes()), text);
                    response(StatusCode::OK, kind, body)
                }
                Err(error) => text_response(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("cannot encode the metrics: {error}\n"),
                ),
            },
            _ => text_response(
                StatusCode::NOT_FOUND,
                "not found; use /live, /ready, /serving or /metrics\n",
            ),
        }
    }
}

pub fn text_response(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    response(status, "text/plain; charset=utf-8", body)
}

/// Builds an HTTP response with a complete body.
pub fn response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::util::supervise::Supervisor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn get(address: SocketAddr, path: &str) -> String {
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn ready_endpoint_lists_pending_conditions() {
        let mut supervisor = Supervisor::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let readiness = Readiness::default();
        let leader = readiness.wait_for("no leader yet");
        serve(
            &supervisor.stage("health"),
            listener,
            readiness.clone(),
            Metrics::new(),
        );

        assert!(get(address, "/live").await.starts_with("HTTP/1.1 200"));
        let response = get(address, "/ready").await;
        assert!(
            response.starts_with("HTTP/1.1 503") && response.contains("no leader yet"),
            "{response}"
        );
        assert!(get(address, "/serving").await.starts_with("HTTP/1.1 503"));
        leader.clear();
        assert!(get(address, "/ready").await.starts_with("HTTP/1.1 200"));
        let _lost = readiness.wait_for("no leader any more");
        assert!(get(address, "/ready").await.starts_with("HTTP/1.1 503"));
        assert!(get(address, "/serving").await.starts_with("HTTP/1.1 200"));
        assert!(get(address, "/metrics").await.contains("version=0.0.4"));
        assert!(get(address, "/other").await.starts_with("HTTP/1.1 404"));
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_probes() {
        let mut supervisor = Supervisor::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stage = supervisor.stage("health");
        serve(&stage, listener, Readiness::default(), Metrics::new());
        let mut idle = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            idle.push(tokio::net::TcpStream::connect(address).await.unwrap());
        }
        let result = tokio::time::timeout(HEADER_TIMEOUT / 2, get(address, "/live")).await;
        let response = result.expect("idle connections blocked the probe");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        supervisor.stop().await;
    }
}
