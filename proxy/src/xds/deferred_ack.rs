//! When the workload's own listener is answered: once the explicit listeners that it tells are open, for whoever told them may call at once.

use super::resolver::XdsHandle;
use crate::snapshot::DestinationResolver;
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;

/// For an address that is in use. It is tried again after a second, and may be one that another workload of the host just leaves. Shorter than a
/// controller may take to answer a question: it tells of no other listener meanwhile.
const BIND_TIMEOUT: Duration = Duration::from_millis(1_500);

/// What a stream's controller is still to hear of the workload's own listener.
#[derive(Debug, Default)]
pub(super) enum DeferredAck {
    #[default]
    Nothing,
    /// This, once all is open; a refusal where something is shut then.
    Pending(Box<DeltaDiscoveryRequest>, Instant),
    /// It was refused; that all is open.
    Rejected,
}

impl DeferredAck {
    /// Keeps an acknowledgement back. What was shut before is not waited for again.
    pub(super) fn defer(&mut self, ack: DeltaDiscoveryRequest) {
        let timeout = match self {
            Self::Rejected => Duration::ZERO,
            Self::Nothing | Self::Pending(..) => BIND_TIMEOUT,
        };
        *self = Self::Pending(Box::new(ack), Instant::now() + timeout);
    }

    /// Ends when it is due, with what cannot be opened.
    pub(super) async fn due(&self, xds: &XdsHandle) -> Option<String> {
        let inbound = xds.current().inbound.clone();
        let upstreams = xds.upstreams();
        match self {
            Self::Nothing => pending().await,
            Self::Pending(_, deadline) => upstreams.bind_error(inbound.as_ref(), *deadline).await,
            Self::Rejected => {
                upstreams.wait_open(inbound.as_ref()).await;
                None
            }
        }
    }
}
