//! Relays RPCs to a controller unmodified, in both directions, including trailers.

use super::failover::{ClientHistory, PendingCall};
use super::response::RelayedBody;
use super::upstream::RelayUpstream;
use ::http::{Request, Response};
use hyper::body::Incoming;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use proxy_control::controllers::Controllers;
use proxy_control::identity::Identity;
use proxy_control::registration::RegistrationState;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::util::supervise::Tasks;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tonic::{Code, Status};
use tracing::debug;

/// Limit on concurrent RPCs. Envoy has one ADS and one LRS stream, and a gRPC app has both for each
/// target (gRFC A71). More than this indicates a loop.
pub(super) const MAX_CALLS: usize = 512;
/// HTTP/2 flow control window per RPC and direction. It fits a controller's largest response.
pub(super) const STREAM_WINDOW: u32 = 1 << 20;
/// HTTP/2 flow control window per connection.
pub(super) const CONNECTION_WINDOW: u32 = 4 << 20;

/// The gRPC services that are relayed to controllers.
const SERVICES: [&str; 2] = [
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/",
    "/envoy.service.load_stats.v3.LoadReportingService/",
];

/// The outcome of a relayed RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum RelayOutcome {
    /// A controller responded.
    Relayed,
    /// No controller was reachable, or none responded.
    Unavailable,
    /// The concurrency limit was reached.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RelayLabels {
    outcome: RelayOutcome,
}

/// The relay to the controllers. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Relay {
    upstream: Arc<RelayUpstream>,
    identity: Identity,
    calls: Arc<Semaphore>,
    outcomes: Family<RelayLabels, Counter>,
}

impl Relay {
    /// Creates a relay that uses one controller at a time, while the workload is registered.
    pub(crate) fn new(
        controllers: Controllers,
        identity: Identity,
        registration: watch::Receiver<RegistrationState>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Self {
        let outcomes: Family<RelayLabels, Counter> = Family::default();
        let help = "RPCs relayed to the control plane, by outcome";
        metrics.register(|registry| registry.register("agent_calls", help, outcomes.clone()));
        Self {
            upstream: Arc::new(RelayUpstream::new(controllers, registration, tasks.clone())),
            identity,
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
            outcomes,
        }
    }

    /// Returns whether an RPC path is relayed to a controller.
    pub(super) fn handles(path: &str) -> bool {
        SERVICES.iter().any(|service| path.starts_with(service))
    }

    /// Closes connections that use a replaced certificate, so that controllers see the new one.
    pub(super) async fn follow_renewals(self) {
        let mut credentials = self.identity.credentials();
        while credentials.changed().await.is_ok() {
            let current = credentials.borrow_and_update().clone();
            if let Some(current) = current {
                self.upstream.close_if_outdated(&current).await;
            }
        }
    }

    /// Closes all RPCs once the workload is withdrawn.
    pub(super) async fn follow_withdrawal(self) {
        self.upstream.follow_withdrawal().await;
    }

    /// Relays one RPC.
    pub(super) async fn forward(
        &self,
        client: ClientHistory,
        request: Request<Incoming>,
    ) -> Response<tonic::body::Body> {
        let Ok(permit) = Arc::clone(&self.calls).try_acquire_owned() else {
            self.count(RelayOutcome::Refused);
            let text =
                format!("the limit of {MAX_CALLS} concurrent RPCs to the control plane is reached");
            return Status::resource_exhausted(text).into_http();
        };
        let (upstream, identity) = (Arc::clone(&self.upstream), self.identity.clone());
        let call = PendingCall::new(upstream, identity, client, request);
        match call.send().await {
            Ok(response) => {
                self.count(RelayOutcome::Relayed);
                RelayedBody::into_response(response, permit)
            }
            Err(status) => {
                self.count(match status.code() {
                    Code::Unavailable => RelayOutcome::Unavailable,
                    _ => RelayOutcome::Relayed,
                });
                debug!(
                    why = status.message(),
                    "cannot relay an RPC to the control plane"
                );
                status.into_http()
            }
        }
    }

    fn count(&self, outcome: RelayOutcome) {
        self.outcomes.get_or_create(&RelayLabels { outcome }).inc();
    }
}
