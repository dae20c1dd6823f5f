//! When the workload's own listener is answered: once the explicit listeners that it tells are open, for whoever told them may call at once.

use super::resolver::Xds;
use crate::snapshot::Directory;
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;

/// For an address that is in use. It is tried again after a second, and may be one that another workload of the host just leaves. Shorter than a
/// controller may take to answer a question: it tells of no other listener meanwhile.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// What a stream's controller is still to hear of the workload's own listener.
#[derive(Debug, Default)]
pub(super) enum Owed {
    #[default]
    Nothing,
    /// This, once all is open; a refusal where something is shut then.
    Answer(Box<DeltaDiscoveryRequest>, Instant),
    /// It was refused; that all is open.
    Opening,
}

impl Owed {
    /// Keeps an acknowledgement back. What was shut before is not waited for again.
    pub(super) fn keep(&mut self, acknowledgement: DeltaDiscoveryRequest) {
        let patience = match self {
            Self::Opening => Duration::ZERO,
            Self::Nothing | Self::Answer(..) => PATIENCE,
        };
        *self = Self::Answer(Box::new(acknowledgement), Instant::now() + patience);
    }

    /// Ends when it is due, with what cannot be opened.
    pub(super) async fn due(&self, xds: &Xds) -> Option<String> {
        let inbound = xds.current().inbound.clone();
        let upstreams = xds.upstreams();
        match self {
            Self::Nothing => pending().await,
            Self::Answer(_, deadline) => upstreams.shut(inbound.as_ref(), *deadline).await,
            Self::Opening => {
                upstreams.open(inbound.as_ref()).await;
                None
            }
        }
    }
}
