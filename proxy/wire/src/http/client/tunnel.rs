//! TCP tunnels to a peer's application. Each tunnel is one `maille/1` stream.

use super::exchange::classify_dial_error;
use crate::http::failure::{ERROR_HEADER, Failure};
use crate::transport;
use crate::transport::{DialError, Http2Pool, Tunnel};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// The reason why a tunnel could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// Connecting to the peer's proxy failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The stream failed.
    #[error("the stream failed")]
    Stream(#[from] h2::Error),
    /// The peer's policy denied the stream.
    #[error("the peer rejected the stream: {0}")]
    Denied(String),
    /// The application is unreachable or overloaded.
    #[error("the peer's application did not accept the connection: {0}")]
    Unavailable(String),
    /// The peer's proxy did not respond in time.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

impl TunnelError {
    /// Classifies the error for metrics and error responses.
    pub(in crate::http) fn failure(&self) -> Failure {
        match self {
            Self::Dial(error) => classify_dial_error(error),
            Self::Denied(_) => Failure::Denied,
            Self::Stream(_) | Self::Unavailable(_) | Self::TimedOut(_) => {
                tracing::debug!(error = %self, "cannot open a tunnel to the endpoint");
                Failure::Connect
            }
        }
    }
}

/// Opens a tunnel to the application behind `port` of a peer. Calls `on_connected` once the
/// connection to the peer's proxy is ready.
pub async fn tunnel(
    peer: &Arc<Http2Pool>,
    port: &HeaderValue,
    timeout: Duration,
    on_connected: impl FnOnce(),
) -> Result<Tunnel, TunnelError> {
    let mut attempts = 0;
    let (lease, mut send) = loop {
        let lease = peer.lease_tunnel(timeout).await?;
        let mut send = lease.send();
        match poll_fn(|context| send.poll_ready(context)).await {
            Ok(()) => break (lease, send),
            Err(error) if attempts >= transport::MAX_LEASE_ATTEMPTS => return Err(error.into()),
            Err(_) => lease.close(),
        }
        attempts += 1;
    };
    on_connected();
    let mut request = Request::new(());
    *request.method_mut() = Method::CONNECT;
    *request.uri_mut() = Uri::from_static("maille");
    request.headers_mut().insert(transport::PORT, port.clone());
    request
        .headers_mut()
        .insert(transport::FORM, transport::TCP);
    let (response, stream) = send.send_request(request, false)?;
    // The peer responds once its application has accepted the connection.
    let response = tokio::time::timeout(timeout, response)
        .await
        .map_err(|_| TunnelError::TimedOut(timeout))??;
    if response.status() != StatusCode::OK {
        let reason = response.headers().get(ERROR_HEADER);
        let reason = reason
            .and_then(|reason| reason.to_str().ok())
            .unwrap_or("no reason given");
        let denials = [Failure::Denied, Failure::BadRequest].map(Failure::name);
        return Err(if denials.contains(&reason) {
            TunnelError::Denied(reason.to_owned())
        } else {
            TunnelError::Unavailable(reason.to_owned())
        });
    }
    let receive = lease.receive(response.into_body());
    Ok(Tunnel::new(stream, receive, Some(lease)))
}
