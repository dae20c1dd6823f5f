//! Serving HTTP/2 on accepted connections, each of which can be asked to leave while the others stay.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;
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
use crate::quota::Quota;
use crate::supervise::Stage;

/// How long calls may go on once their connection was told to leave. Long-lived ones end by themselves at once; what is
/// still there then is a client that reads nothing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection's bounds.
#[derive(Debug, Clone, Copy)]
pub struct Http2Limits {
    /// A client that is gone without a word is found after this and the timeout.
    pub keepalive: Duration,
    /// How long a client may take to answer a ping.
    pub keepalive_timeout: Duration,
    /// Calls at once.
    pub max_streams: u32,
    /// How long a client without a certificate may stay.
    pub anonymous_lifetime: Duration,
}

/// A handle on the connection that a call came by. Stands in the extensions of every request. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DrainHandle(CancellationToken);

impl DrainHandle {
    /// A connection that stays until this is cancelled, or it is told to leave.
    pub fn new(stopping: &CancellationToken) -> Self {
        Self(stopping.child_token())
    }

    /// Tells the client to go (GOAWAY). Calls that go on after a few seconds are cut off.
    pub fn start_drain(&self) {
        self.0.cancel();
    }

    /// Whether it was told to leave.
    pub fn is_draining(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Returns once the connection was told to leave, or the server stops.
    pub async fn draining(&self) {
        self.0.cancelled().await;
    }
}

/// Serves until the stage stops and every connection is gone. Requests carry the [`Caller`](super::Caller) and the [`Link`]. `quota` is for the connections
/// of each that has a certificate.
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
                stage.spawn(
                    "stranger",
                    drain_after(drain.clone(), limits.anonymous_lifetime),
                );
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
            .max_concurrent_streams(limits.max_streams)
            .serve_connection(TokioIo::new(connection), service_fn(call));
        // In a box: the task's own state would have room for it twice, as what it begins with and as what it waits for.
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

/// Tells a connection to leave after so long.
async fn drain_after(drain: DrainHandle, after: Duration) {
    tokio::select! {
        () = drain.draining() => {}
        () = tokio::time::sleep(after) => drain.start_drain(),
    }
}

/// Where hyper starts a connection's calls: under the stage, like every other task.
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
    use crate::pki::CertificateInfo;
    use crate::supervise::Supervisor;
    use crate::tls::accept::tests::configs;
    use crate::tls::{AcceptLimits, accept};

    const LIMITS: Http2Limits = Http2Limits {
        keepalive: DRAIN_TIMEOUT,
        keepalive_timeout: DRAIN_TIMEOUT,
        max_streams: 1,
        anonymous_lifetime: Duration::from_millis(1),
    };

    /// Connects, asks for nothing, and stays as long as it can.
    async fn hold_open(address: SocketAddr, client: Arc<ClientConfig>) {
        let socket = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("server").unwrap();
        let socket = TlsConnector::from(client).connect(name, socket).await;
        let socket = TokioIo::new(socket.unwrap());
        let result = handshake::<_, _, Empty<Bytes>>(TokioExecutor::new(), socket).await;
        // While it can ask, the client does not end the connection.
        if let Ok((_sender, connection)) = result {
            connection.await.ok();
        }
    }

    /// Two clients come, of whom each has this leaf, and there is room for one connection of each that has any. One must go.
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
            () = serve(&stage, connections, LIMITS, &quota, Routes::default()) => panic!("it serves nobody"),
            result = tokio::time::timeout(DRAIN_TIMEOUT, clients) => result.expect("both stay"),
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
