//! A stream to a controller: opened, heard and spoken to within limits.

use super::state::Behind;
use crate::control_plane::ConnectError;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use xds_api::envoy::service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};

/// For a request to be taken by the connection; a controller that reads nothing for so long is given up.
const SEND_LIMIT: Duration = Duration::from_secs(10);
/// From the opening requests to the first answer.
const OPEN_LIMIT: Duration = Duration::from_secs(10);
/// A controller says something every 10 s; three times nothing is silence.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_secs(35);
/// The largest response: a wildcard's first answer holds everything that 2,048 listeners reach.
const RESPONSE_LIMIT: usize = 256 * 1024 * 1024;

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the controller closed the stream: {} ({:?})", .0.message(), .0.code())]
    Refused(Status),
    #[error("the controller closed the stream")]
    Closed,
    #[error("no response from the controller for {0:?}")]
    Silence(Duration),
    #[error(transparent)]
    Behind(#[from] Behind),
    #[error("certificate renewed; reopening the stream")]
    Renewed,
}

pub(super) async fn open(
    channel: Channel,
    outgoing: mpsc::Receiver<DeltaDiscoveryRequest>,
) -> Result<Streaming<DeltaDiscoveryResponse>, End> {
    let mut client = AggregatedDiscoveryServiceClient::new(channel)
        .max_decoding_message_size(RESPONSE_LIMIT)
        .max_encoding_message_size(RESPONSE_LIMIT);
    let opening = client.delta_aggregated_resources(ReceiverStream::new(outgoing));
    match timeout(OPEN_LIMIT, opening).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(End::Refused(status)),
        Err(_) => Err(End::Silence(OPEN_LIMIT)),
    }
}

/// The next response. `silent_by` is when there must have been one: what happens here meanwhile ends the waiting, and moves nothing.
pub(super) async fn heard(
    message: impl Future<Output = Result<Option<DeltaDiscoveryResponse>, Status>>,
    silent_by: Instant,
) -> Result<DeltaDiscoveryResponse, End> {
    match timeout_at(silent_by, message).await {
        Ok(Ok(Some(response))) => Ok(response),
        Ok(Ok(None)) => Err(End::Closed),
        Ok(Err(status)) => Err(End::Refused(status)),
        Err(_) => Err(End::Silence(SILENCE_LIMIT)),
    }
}

pub(super) async fn send(
    requests: &mpsc::Sender<DeltaDiscoveryRequest>,
    request: DeltaDiscoveryRequest,
) -> Result<(), End> {
    let sent = timeout(SEND_LIMIT, requests.send(request)).await;
    match sent {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(End::Closed),
        Err(_) => Err(End::Silence(SEND_LIMIT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    #[tokio::test]
    async fn patience_does_not_begin_anew_with_each_waiting() {
        let waiting = heard(pending(), Instant::now());
        let left = timeout(SILENCE_LIMIT / 4, waiting).await;
        assert!(matches!(left, Ok(Err(End::Silence(_)))));
    }
}
