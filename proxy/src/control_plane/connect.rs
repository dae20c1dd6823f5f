//! One connection to a controller: TCP, TLS by the given settings, HTTP/2.

use crate::config::HostPort;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower_service::Service;

/// TCP and TLS together. A controller that takes longer is not worth waiting for while there are others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP alone. A host that is gone answers nothing at all; one lost packet is sent again within this time.
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The kernel asks a controller that says nothing after this time, and then every second.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A host that is gone, or to which nothing gets through, is given up after this time. A controller that is only busy answers all
/// the same: its kernel does.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(4);
/// A controller that is there and does nothing any more is noticed after interval plus timeout.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// TCP or TLS to a controller failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot open a connection to controller {controller}")]
pub struct SocketError {
    /// Which one.
    controller: HostPort,
    source: io::Error,
}

/// A controller could not be reached.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to controller {controller}")]
pub struct ChannelError {
    /// Which one.
    controller: HostPort,
    source: tonic::transport::Error,
}

/// Connects, or says why not. The channel is one connection; it does not connect again by itself to another controller.
pub async fn connect(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<Channel, ChannelError> {
    let to_error = |source| ChannelError {
        controller: controller.clone(),
        source,
    };
    let endpoint = Endpoint::from_shared(format!("https://{controller}"))
        .map_err(to_error)?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .http2_adaptive_window(true);
    let connector = ControllerConnector {
        controller: controller.clone(),
        tls: TlsConnector::from(tls),
    };
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(to_error)
}

/// Opens the connection for tonic, which calls again after the first one is lost.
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
        Box::pin(async move { Ok(TokioIo::new(open(&controller, tls).await?)) })
    }
}

async fn open(controller: &HostPort, tls: TlsConnector) -> io::Result<TlsStream<TcpStream>> {
    // DNS knows a name without looking for it in other domains where it ends in a dot; TLS has none there.
    let name = ServerName::try_from(controller.host.trim_end_matches('.').to_owned());
    let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let address = (controller.host.as_str(), controller.port);
    let connecting = tokio::time::timeout(TCP_CONNECT_TIMEOUT, TcpStream::connect(address));
    let stream = connecting
        .await
        .map_err(|_| timed_out(TCP_CONNECT_TIMEOUT))??;
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_IDLE)
        .with_interval(TCP_KEEPALIVE_INTERVAL);
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    tls.connect(name, stream).await
}

/// Opens TCP and TLS alone, for whoever speaks HTTP/2 over it itself.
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
