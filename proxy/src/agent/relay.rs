//! Passes calls on to a controller, bytes untouched, both ways, with trailers.

use super::failover::{Acquaintance, Question};
use super::response::Relayed;
use super::upstream::Upstream;
use crate::control_plane::Controllers;
use crate::identity::Identity;
use crate::metrics::Metrics;
use crate::registration::Standing;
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
pub(super) const CALLS: usize = 512;
/// What may be under way unread on one call, each way: a response of the largest size that a controller sends at once.
pub(super) const STREAM_WINDOW: u32 = 1 << 20;
/// And on all calls of one connection.
pub(super) const WINDOW: u32 = 4 << 20;

/// The services that controllers answer.
const SERVICES: [&str; 2] = [
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/",
    "/envoy.service.load_stats.v3.LoadReportingService/",
];

/// What became of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum Outcome {
    /// A controller has answered.
    Relayed,
    /// No controller could be reached, or none had an answer.
    Unavailable,
    /// There were too many at once.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: Outcome,
}

/// The way to the controllers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Relay {
    upstream: Arc<Upstream>,
    identity: Identity,
    calls: Arc<Semaphore>,
    outcomes: Family<Labels, Counter>,
}

impl Relay {
    /// A relay to one of these controllers at a time, as long as the workload stands there.
    pub fn new(
        controllers: Controllers,
        identity: Identity,
        standing: watch::Receiver<Standing>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Self {
        let outcomes: Family<Labels, Counter> = Family::default();
        let help = "RPCs relayed to the control plane, by outcome";
        metrics.register(|registry| registry.register("agent_calls", help, outcomes.clone()));
        Self {
            upstream: Arc::new(Upstream::new(controllers, standing, tasks.clone())),
            identity,
            calls: Arc::new(Semaphore::new(CALLS)),
            outcomes,
        }
    }

    /// Whether this is a call for a controller.
    pub(super) fn takes(path: &str) -> bool {
        SERVICES.iter().any(|service| path.starts_with(service))
    }

    /// Ends what was opened with a certificate that has been replaced, so that a controller sees the new one.
    pub(super) async fn follow_renewals(self) {
        let mut credentials = self.identity.credentials();
        while credentials.changed().await.is_ok() {
            let current = credentials.borrow_and_update().clone();
            if let Some(current) = current {
                self.upstream.renewed(&current).await;
            }
        }
    }

    /// Ends all calls once the workload is withdrawn.
    pub(super) async fn follow_withdrawal(self) {
        self.upstream.follow_withdrawal().await;
    }

    /// Passes one call on.
    pub(super) async fn pass(
        &self,
        client: Acquaintance,
        request: Request<Incoming>,
    ) -> Response<tonic::body::Body> {
        let Ok(permit) = Arc::clone(&self.calls).try_acquire_owned() else {
            self.count(Outcome::Refused);
            let text =
                format!("the limit of {CALLS} concurrent RPCs to the control plane is reached");
            return Status::resource_exhausted(text).into_http();
        };
        let (upstream, identity) = (Arc::clone(&self.upstream), self.identity.clone());
        let question = Question::new(upstream, identity, client, request);
        match question.ask().await {
            Ok(answer) => {
                self.count(Outcome::Relayed);
                Relayed::answer(answer, permit)
            }
            Err(status) => {
                self.count(match status.code() {
                    Code::Unavailable => Outcome::Unavailable,
                    _ => Outcome::Relayed,
                });
                debug!(
                    why = status.message(),
                    "cannot relay an RPC to the control plane"
                );
                status.into_http()
            }
        }
    }

    fn count(&self, outcome: Outcome) {
        self.outcomes.get_or_create(&Labels { outcome }).inc();
    }
}
