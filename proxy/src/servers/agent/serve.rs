//! The agent's gRPC server: accepts connections on the socket and the port, and routes each RPC.

use super::copy::StandIn;
use super::failover::ClientHistory;
use super::files::CertificateFiles;
use super::loopback::LoopbackListener;
use super::relay::{CONNECTION_WINDOW, Relay, STREAM_WINDOW};
use super::secrets::SdsService;
use crate::servers::executor::SupervisedExecutor;
use crate::servers::local_socket::LocalSocket;
use ::http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use proxy_control::identity::Identity;
use proxy_core::util::supervise::{ReadinessGuard, Tasks};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;
use tracing::{debug, info, warn};
use xds_api::envoy::service::secret::v3::secret_discovery_service_server::SecretDiscoveryServiceServer;

/// Connection limit. Envoy opens one per worker thread with a stream, and a gRPC app one per
/// target.
const MAX_CONNECTIONS: usize = 1_024;
/// Stream limit per connection: one for each secret, plus the relayed ones.
const MAX_STREAMS: u32 = 256;
const SDS_PREFIX: &str = "/envoy.service.secret.v3.SecretDiscoveryService/";

/// The components of the agent.
#[derive(Debug)]
pub(crate) struct AgentSettings {
    /// The Unix socket to serve on.
    pub socket: LocalSocket,
    /// An additional loopback port to serve on.
    pub loopback: Option<LoopbackListener>,
    /// The identity whose certificate SDS serves.
    pub identity: Identity,
    /// The relay for ADS and LRS.
    pub relay: Relay,
    /// The task that keeps the relay's copy current.
    pub stand_in: StandIn,
    /// Where to also write the certificate as files.
    pub files: Option<CertificateFiles>,
}

/// Starts the server. Drops `listening` once it accepts connections, and `files_written` once any
/// certificate files exist.
pub(crate) fn start(
    settings: AgentSettings,
    listening: ReadinessGuard,
    files_written: ReadinessGuard,
    tasks: &Tasks,
) {
    let (socket, relay) = (settings.socket, settings.relay);
    let credentials = settings.identity.credentials();
    match settings.files {
        Some(files) => {
            let writing = files.run(credentials.clone(), files_written);
            tasks.spawn_vital_until_stopped("agent files", writing);
        }
        None => drop(files_written),
    }
    tasks.spawn_vital_until_stopped("agent renewals", relay.clone().follow_renewals());
    tasks.spawn(relay.clone().follow_withdrawal());
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let counted = Arc::clone(&connections);
    let is_connected = move || counted.available_permits() < MAX_CONNECTIONS;
    tasks.spawn_vital_until_stopped("agent stand-in", settings.stand_in.run(is_connected));
    let router = AgentRouter {
        secrets: SecretDiscoveryServiceServer::new(SdsService { credentials }),
        relay,
    };
    info!(path = %socket.path().display(), "listening on the agent socket");
    let serving = serve(
        socket,
        settings.loopback,
        router,
        connections,
        listening,
        tasks.clone(),
    );
    tasks.spawn_vital_until_stopped("agent socket", serving);
}

async fn serve(
    socket: LocalSocket,
    loopback: Option<LoopbackListener>,
    router: AgentRouter,
    connections: Arc<Semaphore>,
    listening: ReadinessGuard,
    tasks: Tasks,
) {
    drop(listening);
    loop {
        tokio::select! {
            stream = socket.accept_trusted() => spawn_connection(stream, &connections, &router, &tasks),
            stream = accept(loopback.as_ref()) => spawn_connection(stream, &connections, &router, &tasks),
        }
    }
}

async fn accept(loopback: Option<&LoopbackListener>) -> TcpStream {
    match loopback {
        Some(loopback) => loopback.accept().await,
        None => std::future::pending().await,
    }
}

/// Spawns a task for a connection. At the limit, closes it instead; the client will reconnect.
fn spawn_connection<S>(stream: S, connections: &Arc<Semaphore>, router: &AgentRouter, tasks: &Tasks)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Ok(permit) = Arc::clone(connections).try_acquire_owned() else {
        warn!(limit = MAX_CONNECTIONS, "too many connections to the agent");
        return;
    };
    let (router, inner) = (router.clone(), tasks.clone());
    tasks.spawn_until_stopped(async move {
        serve_connection(stream, router, inner).await;
        drop(permit);
    });
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: AgentRouter,
    tasks: Tasks,
) {
    let client = ClientHistory::default();
    let service = service_fn(move |request| {
        let (router, client) = (router.clone(), client.clone());
        async move { Ok::<_, Infallible>(router.handle(client, request).await) }
    });
    let serving = http2::Builder::new(SupervisedExecutor(tasks))
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(STREAM_WINDOW as usize)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        debug!(%error, "connection to the agent closed");
    }
}

/// Routes each RPC to SDS or the relay.
#[derive(Debug, Clone)]
struct AgentRouter {
    secrets: SecretDiscoveryServiceServer<SdsService>,
    relay: Relay,
}

impl AgentRouter {
    async fn handle(mut self, client: ClientHistory, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        if path.starts_with(SDS_PREFIX) {
            let Ok(response) = self.secrets.call(request).await;
            return response;
        }
        if Relay::handles(path) {
            return self.relay.forward(client, request).await;
        }
        let text =
            format!("{path} is not implemented; the agent serves SDS and relays ADS and LRS");
        Status::unimplemented(text).into_http()
    }
}
