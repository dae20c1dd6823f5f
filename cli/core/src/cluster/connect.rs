//! Connects to one controller over a Unix socket, or with mutual TLS over TCP or a forwarded port.

use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::transport::Channel;
use xds_api::runtime::dial;

use super::{Credentials, Endpoint, RENEWAL};
use crate::kubernetes::Duplex;

/// Enough for a controller on another continent. After this, the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The name in every controller's certificate, regardless of its address.
const SERVER_NAME: &str = "maille-controller";

/// Streams share the connection, so those whose readers have stopped must not use up its window.
/// Their own windows bound the memory.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// An HTTP/2 connection. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct ControllerConnection {
    pub(super) channel: Channel,
    socket: Weak<()>,
}

impl ControllerConnection {
    /// Returns `false` once the socket has closed. The channel would then connect again by itself,
    /// and its error would not show that the request was never sent.
    pub(super) fn is_open(&self) -> bool {
        self.socket.strong_count() > 0
    }
}

/// Connects, including the TLS handshake.
pub(super) fn dial(endpoint: Endpoint) -> BoxFuture<'static, Result<ControllerConnection, Status>> {
    // Boxed, so that the future is compiled in this crate and not in each caller's.
    Box::pin(async move {
        // The URI only sets `:authority`. The connector chooses the destination.
        let uri = Uri::from_static("http://maille-controller");
        let token = Arc::new(());
        let socket = Arc::downgrade(&token);
        let connector = Connector {
            endpoint: endpoint.clone(),
            token: Some(token),
        };
        let channel = Channel::builder(uri)
            .connect_timeout(CONNECT_TIMEOUT)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .connect_with_connector(connector)
            .await
            .map_err(|error| connect_error(&endpoint, &error))?;
        Ok(ControllerConnection { channel, socket })
    })
}

/// Converts a connection error. A permission error on a socket or a pod is final. On the network it
/// is retried, because another address may be allowed.
fn connect_error(endpoint: &Endpoint, error: &(dyn std::error::Error + 'static)) -> Status {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let message = format!("cannot reach {endpoint}: {cause}");
    let kind = cause
        .downcast_ref::<std::io::Error>()
        .map(std::io::Error::kind);
    match (endpoint, kind) {
        (Endpoint::Socket(_) | Endpoint::Pod(..), Some(ErrorKind::PermissionDenied)) => {
            Status::permission_denied(message)
        }
        (Endpoint::Address(..), Some(ErrorKind::InvalidData)) => Status::unavailable(format!(
            "{message}; if the cluster was restored or its secrets were rotated, you need a new admin certificate: {RENEWAL}"
        )),
        _ => Status::unavailable(message),
    }
}

struct Connector {
    endpoint: Endpoint,
    /// Moves to the first socket.
    token: Option<Arc<()>>,
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<TrackedSocket>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, std::io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let endpoint = self.endpoint.clone();
        let token = self.token.take();
        Box::pin(async move {
            Ok(TokioIo::new(TrackedSocket {
                stream: open(&endpoint).await?,
                _token: token,
            }))
        })
    }
}

/// A stream with the token by which [`ControllerConnection::is_open`] sees it close.
struct TrackedSocket {
    stream: Box<dyn Duplex>,
    _token: Option<Arc<()>>,
}

impl AsyncRead for TrackedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for TrackedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

async fn open(endpoint: &Endpoint) -> std::io::Result<Box<dyn Duplex>> {
    match endpoint {
        Endpoint::Socket(path) => Ok(Box::new(UnixStream::connect(path).await?)),
        Endpoint::Address(address, credentials) => {
            let (host, port) = dial::split_host_port(address)?;
            dial::connect_with(host, port, |tcp| tls_handshake(tcp, credentials)).await
        }
        Endpoint::Pod(port, credentials) => tls_handshake(port.connect().await?, credentials).await,
    }
}

async fn tls_handshake(
    stream: impl Duplex + 'static,
    credentials: &Credentials,
) -> std::io::Result<Box<dyn Duplex>> {
    let name = ServerName::try_from(SERVER_NAME)
        .map_err(|error| std::io::Error::new(ErrorKind::InvalidInput, error))?;
    let connector = TlsConnector::from(Arc::clone(credentials.tls()));
    Ok(Box::new(connector.connect(name, stream).await?))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn permission_denied_is_not_reported_as_unavailable() {
        let endpoint = Endpoint::Socket("/run/maille/admin.sock".into());
        let code = |kind: ErrorKind| connect_error(&endpoint, &std::io::Error::from(kind)).code();
        assert_eq!(code(ErrorKind::PermissionDenied), Code::PermissionDenied);
        assert_eq!(code(ErrorKind::ConnectionRefused), Code::Unavailable);
    }
}
