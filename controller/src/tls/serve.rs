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

use super::Connection;
use crate::quota::Quota;
use crate::supervise::Stage;

/// How long calls may go on once their connection was told to leave. Long-lived ones end by themselves at once; what is
/// still there then is a client that reads nothing.
const LEAVE_LIMIT: Duration = Duration::from_secs(5);

/// A connection's bounds.
#[derive(Debug, Clone, Copy)]
pub struct Http2 {
    /// A client that is gone without a word is found after this and the timeout.
    pub keepalive: Duration,
    /// How long a client may take to answer a ping.
    pub keepalive_timeout: Duration,
    /// Calls at once.
    pub streams: u32,
    /// How long a client without a certificate may stay.
    pub strangers: Duration,
}

/// A handle on the connection that a call came by. Stands in the extensions of every request. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Link(CancellationToken);

impl Link {
    /// A connection that stays until this is cancelled, or it is told to leave.
    pub fn new(stopping: &CancellationToken) -> Self {
        Self(stopping.child_token())
    }

    /// Tells the client to go (GOAWAY). Calls that go on after a few seconds are cut off.
    pub fn leave(&self) {
        self.0.cancel();
    }

    /// Whether it was told to leave.
    pub fn is_leaving(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Returns once the connection was told to leave, or the server stops.
    pub async fn leaving(&self) {
        self.0.cancelled().await;
    }
}

/// Serves until the stage stops and every connection is gone. Requests carry the [`Caller`](super::Caller) and the [`Link`]. `quota` is for the connections
/// of each that has a certificate.
pub async fn serve<S, B>(
    stage: &Stage,
    mut connections: impl Stream<Item = io::Result<Connection>> + Unpin,
    bounds: Http2,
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
        let link = Link::new(&stopping);
        let (caller, service) = (connection.caller().clone(), service.clone());
        let place = match &caller.leaf {
            Some(leaf) => match quota.take(leaf.holder(), 1) {
                Ok(place) => Some(place),
                Err(_) => continue,
            },
            None => {
                stage.task("stranger", see_off(link.clone(), bounds.strangers));
                None
            }
        };
        let remote = caller.remote;
        let told = link.clone();
        let call = move |request: http::Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(caller.clone());
            request.extensions_mut().insert(link.clone());
            service.clone().call(request)
        };
        let driving = http2::Builder::new(Tasks(stage.clone()))
            .timer(TokioTimer::new())
            .keep_alive_interval(bounds.keepalive)
            .keep_alive_timeout(bounds.keepalive_timeout)
            .max_concurrent_streams(bounds.streams)
            .serve_connection(TokioIo::new(connection), service_fn(call));
        // In a box: the task's own state would have room for it twice, as what it begins with and as what it waits for.
        let mut driving = Box::pin(driving);
        stage.task("connection", async move {
            let _place = place;
            let ended = tokio::select! {
                ended = &mut driving => ended,
                () = told.leaving() => {
                    driving.as_mut().graceful_shutdown();
                    match tokio::time::timeout(LEAVE_LIMIT, driving).await {
                        Ok(ended) => ended,
                        Err(_) => {
                            debug!(?remote, "closing a connection that did not drain in time");
                            return;
                        }
                    }
                }
            };
            if let Err(failure) = ended {
                debug!(?remote, %failure, "a connection closed with an error");
            }
        });
    }
}

/// Tells a connection to leave after so long.
async fn see_off(link: Link, after: Duration) {
    tokio::select! {
        () = link.leaving() => {}
        () = tokio::time::sleep(after) => link.leave(),
    }
}

/// Where hyper starts a connection's calls: under the stage, like every other task.
#[derive(Debug, Clone)]
struct Tasks(Stage);

impl<F> Executor<F> for Tasks
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, call: F) {
        self.0.task("call", call);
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
    use crate::pki::Facts;
    use crate::supervise::Supervisor;
    use crate::tls::accept::tests::configs;
    use crate::tls::{AcceptLimits, accept};

    const BOUNDS: Http2 = Http2 {
        keepalive: LEAVE_LIMIT,
        keepalive_timeout: LEAVE_LIMIT,
        streams: 1,
        strangers: Duration::from_millis(1),
    };

    /// Connects, asks for nothing, and stays as long as it can.
    async fn stay(address: SocketAddr, client: Arc<ClientConfig>) {
        let socket = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("server").unwrap();
        let socket = TlsConnector::from(client).connect(name, socket).await;
        let socket = TokioIo::new(socket.unwrap());
        let shaken = handshake::<_, _, Empty<Bytes>>(TokioExecutor::new(), socket).await;
        // While it can ask, the client does not end the connection.
        if let Ok((_asking, connection)) = shaken {
            connection.await.ok();
        }
    }

    /// Two clients come, of whom each has this leaf, and there is room for one connection of each that has any. One must go.
    async fn check(leaf: Option<Arc<Facts>>) {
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
        let certified = |mut connection: Connection| {
            connection.caller.leaf.clone_from(&leaf);
            connection
        };
        let connections = connections.map(|accepted| accepted.map(certified));
        let quota = Quota::new("connections", 1);
        let calling = async {
            tokio::select! {
                () = stay(address, client.clone()) => {}
                () = stay(address, client.clone()) => {}
            }
        };
        tokio::select! {
            () = serve(&stage, connections, BOUNDS, &quota, Routes::default()) => panic!("it serves nobody"),
            ended = tokio::time::timeout(LEAVE_LIMIT, calling) => ended.expect("both stay"),
        }
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn a_client_without_a_certificate_cannot_stay() {
        check(None).await;
    }

    #[tokio::test]
    async fn one_workload_cannot_have_all_connections() {
        check(Some(Arc::default())).await;
    }
}
