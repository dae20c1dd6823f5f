//! Passes calls on to a controller, bytes untouched, both ways, with trailers.

use super::failover::{ClientHistory, PendingCall};
use super::response::RelayedBody;
use super::upstream::RelayUpstream;
use crate::control_plane::Controllers;
use crate::identity::Identity;
use crate::metrics::Metrics;
use crate::registration::RegistrationState;
use crate::supervise::Tasks;
use ::http::{Request, Response};
use hyper::body::Incoming;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tonic::{Code, Status};
use tracing::debug;

/// Calls under way at once. Envoy has one stream of ADS and one of load reports, a gRPC program both for each of its targets
/// (gRFC A71); more than this is a loop.
pub(super) const MAX_CALLS: usize = 512;
/// What may be under way unread on one call, each way: a response of the largest size that a controller sends at once.
pub(super) const STREAM_WINDOW: u32 = 1 << 20;
/// And on all calls of one connection.
pub(super) const CONNECTION_WINDOW: u32 = 4 << 20;

/// The services that controllers answer.
const SERVICES: [&str; 2] = [
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/",
    "/envoy.service.load_stats.v3.LoadReportingService/",
];

/// What became of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum RelayOutcome {
    /// A controller has answered.
    Relayed,
    /// No controller could be reached, or none had an answer.
    Unavailable,
    /// There were too many at once.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RelayLabels {
    outcome: RelayOutcome,
}

/// The way to the controllers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Relay {
    upstream: Arc<RelayUpstream>,
    identity: Identity,
    calls: Arc<Semaphore>,
    outcomes: Family<RelayLabels, Counter>,
}

impl Relay {
    /// A relay to one of these controllers at a time, as long as the workload stands there.
    pub fn new(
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

    /// Whether this is a call for a controller.
    pub(super) fn handles(path: &str) -> bool {
        SERVICES.iter().any(|service| path.starts_with(service))
    }

    /// Ends what was opened with a certificate that has been replaced, so that a controller sees the new one.
    pub(super) async fn follow_renewals(self) {
        let mut credentials = self.identity.credentials();
        while credentials.changed().await.is_ok() {
            let current = credentials.borrow_and_update().clone();
            if let Some(current) = current {
                self.upstream.close_if_outdated(&current).await;
            }
        }
    }

    /// Ends all calls once the workload is withdrawn.
    pub(super) async fn follow_withdrawal(self) {
        self.upstream.follow_withdrawal().await;
    }

    /// Passes one call on.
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
