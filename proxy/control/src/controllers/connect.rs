//! Connections to a controller: TCP, TLS and HTTP/2, with their timeouts and keepalives.

use hyper_util::rt::TokioIo;
use proxy_core::config::HostPort;
use proxy_core::util::validity::with_clock_advice;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};
use tower_service::Service;

/// Timeout for TCP and TLS together. Trying another controller is better than waiting longer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for TCP alone, as a dead host never responds. It allows for one retransmitted packet.
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Idle time before the kernel sends TCP keepalive probes, which then repeat every second.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a dead or partitioned host. A busy controller is unaffected, as its kernel responds.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(4);
/// HTTP/2 keepalive, which detects a hung controller after the interval plus the timeout.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The unread response bytes of one stream. A delta xDS response has about this size at most.
const STREAM_WINDOW: u32 = 1 << 20;
/// The two streams of reports can fill only half of this, so they cannot block xDS.
const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

/// A TCP or TLS connection to a controller failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot open a connection to controller {controller}")]
pub struct SocketError {
    controller: HostPort,
    source: io::Error,
}

/// A gRPC channel to a controller could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to controller {controller}")]
pub struct ChannelError {
    controller: HostPort,
    source: tonic::transport::Error,
}

/// Marks a connection for a certificate, or for the first registration or configuration. A busy
/// controller serves it before those of proxies that already carry traffic.
pub fn urgent(mut tls: Arc<ClientConfig>) -> Arc<ClientConfig> {
    Arc::make_mut(&mut tls)
        .alpn_protocols
        .push(xds_api::node::URGENT_ALPN.to_vec());
    tls
}

/// Opens a gRPC channel with one connection. It never fails over to another controller.
pub async fn connect(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<Channel, ChannelError> {
    connect_within(CONNECT_TIMEOUT, controller, tls).await
}

/// Like [`connect`], with another timeout for TCP and TLS together.
pub async fn connect_within(
    timeout: Duration,
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<Channel, ChannelError> {
    let to_error = |source| ChannelError {
        controller: controller.clone(),
        source,
    };
    let endpoint = Endpoint::from_shared(format!("https://{controller}"))
        .map_err(to_error)?
        .connect_timeout(timeout)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let connector = ControllerConnector {
        controller: controller.clone(),
        tls: TlsConnector::from(tls),
    };
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(to_error)
}

/// The tonic connector. tonic calls it again after a connection is lost.
struct ControllerConnector {
    controller: HostPort,
    tls: TlsConnector,
}

impl Service<Uri> for ControllerConnector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let (controller, tls) = (self.controller.clone(), self.tls.clone());
        Box::pin(async move {
            let mut stream = open(&controller, tls).await?;
            // In TLS 1.3, the rejection of a client certificate follows the handshake, and HTTP/2
            // would hide its reason. Otherwise these bytes are the controller's SETTINGS.
            stream.fill_buf().await.map_err(with_clock_advice)?;
            Ok(TokioIo::new(stream))
        })
    }
}

async fn open(controller: &HostPort, tls: TlsConnector) -> io::Result<TlsStream<TcpStream>> {
    // A trailing dot skips DNS search domains, but a TLS server name must not have one.
    let name = ServerName::try_from(controller.host.trim_end_matches('.').to_owned());
    let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let connecting = xds_api::runtime::dial::connect(&controller.host, controller.port);
    let connecting = tokio::time::timeout(TCP_CONNECT_TIMEOUT, connecting);
    let stream = connecting
        .await
        .map_err(|_| timed_out(TCP_CONNECT_TIMEOUT))??;
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_IDLE)
        .with_interval(TCP_KEEPALIVE_INTERVAL);
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    tls.connect(name, stream).await.map_err(with_clock_advice)
}

/// Opens TCP and TLS only, for callers that run HTTP/2 themselves.
pub async fn dial(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<TlsStream<TcpStream>, SocketError> {
    let opening = tokio::time::timeout(CONNECT_TIMEOUT, open(controller, tls.into()));
    let opened = opening
        .await
        .unwrap_or_else(|_| Err(timed_out(CONNECT_TIMEOUT)));
    opened.map_err(|source| SocketError {
        controller: controller.clone(),
        source,
    })
}

fn timed_out(limit: Duration) -> io::Error {
    let text = format!("connection timed out after {limit:?}");
    io::Error::new(io::ErrorKind::TimedOut, text)
}

/// Runs a unary RPC, which fails with `DEADLINE_EXCEEDED` after `timeout`.
pub async fn call_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("the request timed out")),
    }
}
