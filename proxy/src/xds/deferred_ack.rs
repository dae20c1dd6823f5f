//! Defers the inbound listener's ACK until its explicit upstream ports are bound, because clients
//! may connect as soon as it is acknowledged, and until its policies would outlive a crash.

use super::resolver::XdsHandle;
use proxy_rules::snapshot::DestinationResolver;
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;

/// How long to wait for an address in use. The bind is retried after a second, and another workload
/// on the host may be releasing it. Shorter than the response timeout, because the controller sends
/// no other listener meanwhile.
const BIND_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The pending ACK of the workload's inbound listener.
#[derive(Debug, Default)]
pub(super) enum DeferredAck {
    #[default]
    Nothing,
    /// Send this ACK once all ports are bound, or a NACK if one is not by the deadline.
    Pending(Box<DeltaDiscoveryRequest>, Instant),
    /// A NACK was sent. Report when all ports are bound.
    Rejected,
}

impl DeferredAck {
    /// Defers an ACK. After a NACK, there is no second grace period.
    pub(super) fn defer(&mut self, ack: DeltaDiscoveryRequest) {
        let timeout = match self {
            Self::Rejected => Duration::ZERO,
            Self::Nothing | Self::Pending(..) => BIND_TIMEOUT,
        };
        *self = Self::Pending(Box::new(ack), Instant::now() + timeout);
    }

    /// Waits until the ACK or NACK is due, and returns the bind error, if any. It is not due
    /// before `earliest`.
    pub(super) async fn due(&self, xds: &XdsHandle, earliest: Option<Instant>) -> Option<String> {
        if let Some(earliest) = earliest.filter(|at| *at > Instant::now()) {
            tokio::time::sleep_until(earliest).await;
        }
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
