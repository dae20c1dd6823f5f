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
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// TCP alone. A host that is gone answers nothing at all; one lost packet is sent again within this time.
const TCP_LIMIT: Duration = Duration::from_millis(1_500);
/// The kernel asks a controller that says nothing after this time, and then every second.
const PROBE_IDLE: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A host that is gone, or to which nothing gets through, is given up after this time. A controller that is only busy answers all
/// the same: its kernel does.
const GONE_LIMIT: Duration = Duration::from_secs(4);
/// A controller that is there and does nothing any more is noticed after interval plus timeout.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const KEEP_ALIVE_LIMIT: Duration = Duration::from_secs(5);

/// TCP or TLS to a controller failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot open a connection to controller {controller}")]
pub struct DialError {
    /// Which one.
    controller: HostPort,
    source: io::Error,
}

/// A controller could not be reached.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to controller {controller}")]
pub struct ConnectError {
    /// Which one.
    controller: HostPort,
    source: tonic::transport::Error,
}

/// Connects, or says why not. The channel is one connection; it does not connect again by itself to another controller.
pub async fn connect(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<Channel, ConnectError> {
    let failed = |source| ConnectError {
        controller: controller.clone(),
        source,
    };
    let endpoint = Endpoint::from_shared(format!("https://{controller}"))
        .map_err(failed)?
        .connect_timeout(CONNECT_LIMIT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_LIMIT)
        .keep_alive_while_idle(true)
        .http2_adaptive_window(true);
    let dial = Dial {
        controller: controller.clone(),
        tls: TlsConnector::from(tls),
    };
    endpoint.connect_with_connector(dial).await.map_err(failed)
}

/// Opens the connection for tonic, which calls again after the first one is lost.
struct Dial {
    controller: HostPort,
    tls: TlsConnector,
}

impl Service<Uri> for Dial {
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
    let connecting = tokio::time::timeout(TCP_LIMIT, TcpStream::connect(address));
    let stream = connecting.await.map_err(|_| silent(TCP_LIMIT))??;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new()
        .with_time(PROBE_IDLE)
        .with_interval(PROBE_INTERVAL);
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&probes)?;
    socket.set_tcp_user_timeout(Some(GONE_LIMIT))?;
    tls.connect(name, stream).await
}

/// Opens TCP and TLS alone, for whoever speaks HTTP/2 over it itself.
pub async fn dial(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
) -> Result<TlsStream<TcpStream>, DialError> {
    let opening = tokio::time::timeout(CONNECT_LIMIT, open(controller, tls.into()));
    let opened = opening.await.unwrap_or_else(|_| Err(silent(CONNECT_LIMIT)));
    opened.map_err(|source| DialError {
        controller: controller.clone(),
        source,
    })
}

fn silent(limit: Duration) -> io::Error {
    let text = format!("connection timed out after {limit:?}");
    io::Error::new(io::ErrorKind::TimedOut, text)
}
