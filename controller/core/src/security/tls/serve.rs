//! The HTTP/2 server, with graceful shutdown of individual connections.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower_service::Service;
use tracing::debug;

use super::TlsConnection;
use crate::util::quota::Quota;
use crate::util::supervise::Stage;

/// How long requests may continue on a draining connection. Long-lived streams close at once, so
/// any that remain belong to a client that is not reading.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The unread request bytes of one stream.
const STREAM_WINDOW: u32 = 256 << 10;
/// A proxy's two streams of reports can fill only half of this, so they cannot block xDS.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

/// Per-connection limits.
#[derive(Debug, Clone, Copy)]
pub struct Http2Limits {
    /// The ping interval. A dead client is detected after this plus the timeout.
    pub keepalive: Duration,
    /// The ping timeout.
    pub keepalive_timeout: Duration,
    pub max_streams: u32,
    /// How long a client without a certificate may stay connected.
    pub anonymous_lifetime: Duration,
}

/// A handle that drains a request's connection. Stored in every request's extensions. Cheap to
/// clone.
#[derive(Debug, Clone)]
pub struct DrainHandle {
    drain: CancellationToken,
    is_authenticated: Arc<AtomicBool>,
    has_xds: Arc<AtomicBool>,
}

impl DrainHandle {
    /// Creates a handle that also drains when `stopping` is cancelled.
    pub fn new(stopping: &CancellationToken) -> Self {
        Self {
            drain: stopping.child_token(),
            is_authenticated: Arc::default(),
            has_xds: Arc::default(),
        }
    }

    /// Lifts the lifetime of a connection without a certificate, whose client has sent a token.
    pub fn set_authenticated(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    /// Records that the connection has carried an xDS stream.
    pub fn set_has_xds(&self) {
        self.has_xds.store(true, Ordering::Relaxed);
    }

    pub fn has_xds(&self) -> bool {
        self.has_xds.load(Ordering::Relaxed)
    }

    /// Sends GOAWAY. Requests still running after a few seconds are aborted.
    pub fn start_drain(&self) {
        self.drain.cancel();
    }

    pub fn is_draining(&self) -> bool {
        self.drain.is_cancelled()
    }

    /// Waits until the connection starts draining or the server stops.
    pub async fn draining(&self) {
        self.drain.cancelled().await;
    }
}

/// Serves until the stage stops and all connections close. Requests carry the
/// [`Caller`](super::Caller) and the [`DrainHandle`]. `quota` limits the connections per
/// certificate holder.
pub async fn serve<S, B>(
    stage: &Stage,
    mut connections: impl Stream<Item = io::Result<TlsConnection>> + Unpin,
    limits: Http2Limits,
    quota: &Arc<Quota>,
    service: S,
) where
    S: Service<http::Request<Body>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let stopping = stage.stopping();
    while let Some(connection) = connections.next().await {
        let Ok(connection) = connection else { continue };
        let drain = DrainHandle::new(&stopping);
        let (caller, service) = (connection.caller().clone(), service.clone());
        let permit = match &caller.leaf {
            Some(leaf) => match quota.acquire(leaf.holder(), 1) {
                Ok(permit) => Some(permit),
                Err(_) => continue,
            },
            None => {
                let expiry = drain_after(drain.clone(), limits.anonymous_lifetime);
                stage.spawn("anonymous client", expiry);
                None
            }
        };
        let remote = caller.remote;
        let drain_signal = drain.clone();
        let call = move |request: http::Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(caller.clone());
            request.extensions_mut().insert(drain.clone());
            service.clone().call(request)
        };
        let serving = http2::Builder::new(StageExecutor(stage.clone()))
            .timer(TokioTimer::new())
            .keep_alive_interval(limits.keepalive)
            .keep_alive_timeout(limits.keepalive_timeout)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(limits.max_streams)
            .serve_connection(TokioIo::new(connection), service_fn(call));
        // Box the future, or the task would store it twice: as a capture and while awaiting it.
        let mut serving = Box::pin(serving);
        stage.spawn("connection", async move {
            let _permit = permit;
            let result = tokio::select! {
                result = &mut serving => result,
                () = drain_signal.draining() => {
                    serving.as_mut().graceful_shutdown();
                    match tokio::time::timeout(DRAIN_TIMEOUT, serving).await {
                        Ok(result) => result,
                        Err(_) => {
                            debug!(?remote, "closing a connection that did not drain in time");
                            return;
                        }
                    }
                }
            };
            if let Err(failure) = result {
                debug!(?remote, %failure, "a connection closed with an error");
            }
        });
    }
}

async fn drain_after(drain: DrainHandle, after: Duration) {
    tokio::select! {
        () = drain.draining() => {}
        () = tokio::time::sleep(after) => {
            if !drain.is_authenticated.load(Ordering::Relaxed) {
                drain.start_drain();
            }
        }
    }
}

/// Spawns hyper's request tasks on the stage, like all other tasks.
#[derive(Debug, Clone)]
struct StageExecutor(Stage);

impl<F> Executor<F> for StageExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, call: F) {
        self.0.spawn("call", call);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::SocketAddr;

    use bytes::Bytes;
    use http_body_util::Empty;
    use hyper::client::conn::http2::handshake;
    use hyper_util::rt::TokioExecutor;
    use rustls::ClientConfig;
    use rustls_pki_types::ServerName;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::TlsConnector;
    use tonic::service::Routes;

    use super::*;
    use crate::security::pki::CertificateInfo;
    use crate::security::tls::accept::tests::configs;
    use crate::security::tls::{AcceptLimits, accept};
    use crate::util::supervise::Supervisor;

    const LIMITS: Http2Limits = Http2Limits {
        keepalive: DRAIN_TIMEOUT,
        keepalive_timeout: DRAIN_TIMEOUT,
        max_streams: 1,
        anonymous_lifetime: Duration::from_millis(1),
    };

    /// Connects and stays idle until the server closes the connection.
    async fn hold_open(address: SocketAddr, client: Arc<ClientConfig>) {
        let socket = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("server").unwrap();
        let socket = TlsConnector::from(client).connect(name, socket).await;
        let socket = TokioIo::new(socket.unwrap());
        let result = handshake::<_, _, Empty<Bytes>>(TokioExecutor::new(), socket).await;
        // The client keeps the connection open while the sender is alive.
        if let Ok((_sender, connection)) = result {
            connection.await.ok();
        }
    }

    /// Connects two clients with `leaf`, under a quota of one connection. One must be closed.
    async fn check(leaf: Option<Arc<CertificateInfo>>) {
        let (server, client) = configs();
        let mut supervisor = Supervisor::new();
        let stage = supervisor.stage("port");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = AcceptLimits {
            handshakes: 1,
            per_second: 100,
            burst: 100,
        };
        let connections = accept(&stage, "test", listener, server, limits);
        let with_leaf = |mut connection: TlsConnection| {
            connection.caller.leaf.clone_from(&leaf);
            connection
        };
        let connections = connections.map(|accepted| accepted.map(with_leaf));
        let quota = Quota::new("connections", 1);
        let clients = async {
            tokio::select! {
                () = hold_open(address, client.clone()) => {}
                () = hold_open(address, client.clone()) => {}
            }
        };
        tokio::select! {
            () = serve(&stage, connections, LIMITS, &quota, Routes::default()) => panic!("the server stopped"),
            result = tokio::time::timeout(DRAIN_TIMEOUT, clients) => result.expect("both connections stayed open"),
        }
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn anonymous_client_is_disconnected() {
        check(None).await;
    }

    #[tokio::test]
    async fn one_workload_cannot_exceed_its_connection_quota() {
        check(Some(Arc::default())).await;
    }
}
