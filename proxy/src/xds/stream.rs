//! IO on an ADS stream, with timeouts.

use super::state::StaleController;
use proxy_control::controllers::ChannelError;
use proxy_control::identity::Credentials;
use proxy_core::config::HostPort;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use xds_api::envoy::service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::node::NO_QUORUM_PREFIX;

/// The timeout for the connection to accept a request. Detects a controller that stops reading.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout from the initial requests to the first response.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for three missed heartbeats, which a controller sends every 10 s.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(35);
/// The first wildcard response contains all the dependencies of up to 2,048 listeners.
const MAX_RESPONSE_SIZE: usize = 256 * 1024 * 1024;

/// The connection of an open ADS stream, or of one that was rejected for lack of a quorum.
#[derive(Debug, Clone)]
pub(super) struct XdsConnection {
    pub(super) controller: HostPort,
    pub(super) credentials: Arc<Credentials>,
    /// The channel, which carries reports too. `None` if the stream was rejected.
    pub(super) channel: Option<Channel>,
}

/// The reason why an ADS or reporting stream closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum XdsStreamError {
    #[error(transparent)]
    Connect(#[from] ChannelError),
    #[error("the controller closed the stream: {} ({:?})", .0.message(), .0.code())]
    Status(Status),
    #[error("the controller closed the stream")]
    Closed,
    #[error("no response from the controller for {0:?}")]
    Timeout(Duration),
    #[error("the controller has not read any report for {0:?}")]
    ReportsUnread(Duration),
    #[error(transparent)]
    Stale(#[from] StaleController),
    #[error("certificate renewed; reopening the stream")]
    Renewed,
    #[error("the status of the redirection rules has changed; reopening the stream to report it")]
    RulesChanged,
    #[error("the registration has expired; reopening the stream to get the current policies")]
    LeaseExpired,
    #[error("the controller grants no rate limit shares: {} ({:?})", .0.message(), .0.code())]
    Shares(Status),
    #[error("cannot fetch the Gateway's private keys: {} ({:?})", .0.message(), .0.code())]
    Keys(Status),
}

impl XdsStreamError {
    pub(super) fn is_denial(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == tonic::Code::PermissionDenied)
    }

    /// Whether the controller is up, but lacks a quorum.
    pub(super) fn is_no_quorum(&self) -> bool {
        matches!(self, Self::Status(status) if status.message().starts_with(NO_QUORUM_PREFIX))
    }
}

/// Opens the stream.
pub(super) async fn open(
    channel: Channel,
    outgoing: mpsc::Receiver<DeltaDiscoveryRequest>,
) -> Result<Streaming<DeltaDiscoveryResponse>, XdsStreamError> {
    let mut client = AggregatedDiscoveryServiceClient::new(channel)
        .max_decoding_message_size(MAX_RESPONSE_SIZE)
        .max_encoding_message_size(MAX_RESPONSE_SIZE);
    let opening = client.delta_aggregated_resources(ReceiverStream::new(outgoing));
    match timeout(OPEN_TIMEOUT, opening).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(XdsStreamError::Status(status)),
        Err(_) => Err(XdsStreamError::Timeout(OPEN_TIMEOUT)),
    }
}

/// Receives the next response. The deadline is absolute, so that local events that cancel the wait
/// do not extend it.
pub(super) async fn recv(
    message: impl Future<Output = Result<Option<DeltaDiscoveryResponse>, Status>>,
    deadline: Instant,
) -> Result<DeltaDiscoveryResponse, XdsStreamError> {
    let received = timeout_at(deadline, message).await;
    expect_response(received.map_err(|_| XdsStreamError::Timeout(IDLE_TIMEOUT))?)
}

/// Treats the end of a stream as an error.
pub(super) fn expect_response<T>(received: Result<Option<T>, Status>) -> Result<T, XdsStreamError> {
    let response = received.map_err(XdsStreamError::Status)?;
    response.ok_or(XdsStreamError::Closed)
}

pub(super) async fn send(
    requests: &mpsc::Sender<DeltaDiscoveryRequest>,
    request: DeltaDiscoveryRequest,
) -> Result<(), XdsStreamError> {
    let sent = timeout(SEND_TIMEOUT, requests.send(request)).await;
    match sent {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(XdsStreamError::Closed),
        Err(_) => Err(XdsStreamError::Timeout(SEND_TIMEOUT)),
    }
}

/// Like [`send`], for a reporting stream.
pub(super) async fn send_report<T>(
    reports: &mpsc::Sender<T>,
    report: T,
) -> Result<(), XdsStreamError> {
    match timeout(SEND_TIMEOUT, reports.send(report)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(XdsStreamError::Closed),
        Err(_) => Err(XdsStreamError::ReportsUnread(SEND_TIMEOUT)),
    }
}

/// Sleeps until the deadline, or forever if there is none.
pub(super) async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    #[tokio::test]
    async fn the_idle_deadline_is_not_reset_by_each_wait() {
        let waiting = recv(pending(), Instant::now());
        let result = timeout(IDLE_TIMEOUT / 4, waiting).await;
        assert!(matches!(result, Ok(Err(XdsStreamError::Timeout(_)))));
    }
}
