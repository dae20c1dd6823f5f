//! `/live`, `/ready`, `/serving` and `/metrics` over plain HTTP, and the values from which readiness is made.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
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

use crate::connection_limit::Guests;
use crate::supervise::Stage;
use crate::telemetry::Metrics;

/// Connections at once. Kubelets and scrapers hold a handful; more than this is a mistake or an attack, and the kubelet must be heard all the same: it ends a
/// controller that does not answer.
const MAX_CONNECTIONS: usize = 64;
/// How long a client may take over its request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// What the process still waits for before it is ready. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    waiting: Arc<Mutex<BTreeMap<u64, String>>>,
    next: Arc<AtomicU64>,
    /// Whether it was ready once.
    serves: Arc<AtomicBool>,
}

impl Readiness {
    /// Makes the process unready until the returned value is dropped. The reason is shown by `/ready`.
    pub fn wait_for(&self, reason: impl Into<String>) -> NotReady {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.reasons().insert(id, reason.into());
        NotReady {
            readiness: self.clone(),
            id,
        }
    }

    /// Why the process is not ready; empty where it is.
    pub fn missing(&self) -> Vec<String> {
        self.reasons().values().cloned().collect()
    }

    /// Whether the process has been ready: since then it serves what it knows, whatever it has lost.
    pub fn serves(&self) -> bool {
        self.serves.load(Ordering::Relaxed)
    }

    fn reasons(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, String>> {
        self.waiting
            .lock()
            .expect("no code panics while it holds the reasons")
    }
}

/// One reason for not being ready. Drop it when the reason is gone.
#[derive(Debug)]
#[must_use = "dropping it at once says that the process is ready"]
pub struct NotReady {
    readiness: Readiness,
    id: u64,
}

impl Drop for NotReady {
    fn drop(&mut self) {
        let mut reasons = self.readiness.reasons();
        reasons.remove(&self.id);
        if reasons.is_empty() {
            self.readiness.serves.store(true, Ordering::Relaxed);
        }
    }
}

/// Serves until the stage stops.
pub fn serve(stage: &Stage, listener: TcpListener, readiness: Readiness, metrics: Metrics) {
    let accept = accept(stage.clone(), listener, Endpoint { readiness, metrics });
    stage.vital("health", accept);
}

#[derive(Debug, Clone)]
struct Endpoint {
    readiness: Readiness,
    metrics: Metrics,
}

async fn accept(stage: Stage, listener: TcpListener, endpoint: Endpoint) {
    let mut guests = Guests::new(MAX_CONNECTIONS);
    let stopping = stage.stopping();
    loop {
        let (socket, from) = tokio::select! {
            () = stopping.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(failure) => {
                    // Out of file descriptors, most likely: without a pause this would spin.
                    warn!(%failure, "cannot accept a connection on the health port");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        let (endpoint, leaving) = (endpoint.clone(), guests.enter(&stopping));
        stage.task("health connection", async move {
            tokio::select! {
                () = leaving.cancelled() => {}
                () = connection(socket, from, endpoint) => leaving.cancel(),
            }
        });
    }
}

async fn connection(socket: tokio::net::TcpStream, from: SocketAddr, endpoint: Endpoint) {
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = endpoint.answer(request.method(), request.uri().path());
        async move { Ok::<_, Infallible>(answer) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .keep_alive(true)
        .serve_connection(TokioIo::new(socket), service)
        .await;
    if let Err(failure) = served {
        debug!(%from, %failure, "a connection to the health port failed");
    }
}

impl Endpoint {
    fn answer(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        if method != Method::GET && method != Method::HEAD {
            return text(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed; use GET or HEAD\n".to_owned(),
            );
        }
        match path {
            "/live" => text(StatusCode::OK, "live\n".to_owned()),
            "/ready" => {
                let missing = self.readiness.missing();
                if missing.is_empty() {
                    text(StatusCode::OK, "ready\n".to_owned())
                } else {
                    text(
                        StatusCode::SERVICE_UNAVAILABLE,
                        format!("not ready: {}\n", missing.join("; ")),
                    )
                }
            }
            "/serving" if self.readiness.serves() => text(StatusCode::OK, "serving\n".to_owned()),
            "/serving" => text(
                StatusCode::SERVICE_UNAVAILABLE,
                "not serving: the controller has not been ready yet; see /ready\n".to_owned(),
            ),
            "/metrics" => match self.metrics.encode() {
                Ok(body) => {
                    let mut answer = text(StatusCode::OK, body);
                    answer.headers_mut().insert(
                        header::CONTENT_TYPE,
                        header::HeaderValue::from_static(
                            "application/openmetrics-text; version=1.0.0; charset=utf-8",
                        ),
                    );
                    answer
                }
                Err(failure) => text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("cannot encode the metrics: {failure}\n"),
                ),
            },
            _ => text(
                StatusCode::NOT_FOUND,
                "not found; use /live, /ready, /serving or /metrics\n".to_owned(),
            ),
        }
    }
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(Bytes::from(body)));
    *answer.status_mut() = status;
    answer.headers_mut().insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    answer
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::supervise::Supervisor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn get(address: SocketAddr, path: &str) -> String {
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn ready_names_what_is_missing_until_it_is_there() {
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
        let waiting = get(address, "/ready").await;
        assert!(
            waiting.starts_with("HTTP/1.1 503") && waiting.contains("no leader yet"),
            "{waiting}"
        );
        assert!(get(address, "/serving").await.starts_with("HTTP/1.1 503"));
        drop(leader);
        assert!(get(address, "/ready").await.starts_with("HTTP/1.1 200"));
        let _lost = readiness.wait_for("no leader any more");
        assert!(get(address, "/ready").await.starts_with("HTTP/1.1 503"));
        assert!(get(address, "/serving").await.starts_with("HTTP/1.1 200"));
        assert!(get(address, "/metrics").await.contains("# EOF"));
        assert!(get(address, "/other").await.starts_with("HTTP/1.1 404"));
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn those_who_say_nothing_keep_nobody_out() {
        let mut supervisor = Supervisor::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stage = supervisor.stage("health");
        serve(&stage, listener, Readiness::default(), Metrics::new());
        let mut silent = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            silent.push(tokio::net::TcpStream::connect(address).await.unwrap());
        }
        let asked = tokio::time::timeout(HEAD_TIMEOUT / 2, get(address, "/live")).await;
        let answer = asked.expect("the silent ones keep it out");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        supervisor.stop().await;
    }
}
