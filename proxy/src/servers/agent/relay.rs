//! Relays RPCs to a controller, in both directions and with their trailers, or serves the copy.

use super::copy::{Offline, OfflineCall, Recording, RequestBody, SharedCopy, ads_variant};
use super::failover::{ClientHistory, PendingCall};
use super::response::RelayedBody;
use super::upstream::RelayUpstream;
use crate::xds::XdsStatus;
use ::http::{Request, Response};
use http_body_util::BodyExt;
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
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::body::Body;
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
    /// No controller was reachable, and the agent served its copy.
    Copy,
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
    offline: Offline,
    calls: Arc<Semaphore>,
    outcomes: Family<RelayLabels, Counter>,
}

impl Relay {
    /// Creates a relay that uses one controller at a time, while the workload is registered.
    /// `status` is that of the agent's own xDS stream.
    pub(crate) fn new(
        controllers: Controllers,
        identity: Identity,
        registration: watch::Receiver<RegistrationState>,
        copy: SharedCopy,
        status: watch::Receiver<XdsStatus>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> Self {
        let outcomes: Family<RelayLabels, Counter> = Family::default();
        let help = "RPCs relayed to the control plane, by outcome";
        metrics.register(|registry| registry.register("agent_calls", help, outcomes.clone()));
        Self {
            upstream: Arc::new(RelayUpstream::new(controllers, registration, tasks.clone())),
            identity,
            offline: Offline { copy, status },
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
    ) -> Response<Body> {
        let Ok(permit) = Arc::clone(&self.calls).try_acquire_owned() else {
            self.count(RelayOutcome::Refused);
            let text =
                format!("the limit of {MAX_CALLS} concurrent RPCs to the control plane is reached");
            return Status::resource_exhausted(text).into_http();
        };
        let request = request.map(|body| body.map_err(std::io::Error::other).boxed_unsync());
        let Some(variant) = ads_variant(request.uri().path()) else {
            return self.send(client, request, permit).await;
        };

        let (head, body) = request.into_parts();
        let OfflineCall {
            body,
            is_answerable,
        } = self.offline.examine(variant, body).await;
        // The configuration is useless without a certificate.
        let is_answerable = is_answerable && self.identity.current().is_some();
        if is_answerable && self.offline.is_outage().await {
            self.count(RelayOutcome::Copy);
            return self
                .offline
                .serve(variant, Request::from_parts(head, body))
                .await;
        }

        let recording = Recording::start(&self.offline.copy, variant);
        let request = Request::from_parts(head, recording.requests(body));
        tokio::select! {
            response = self.send(client, request, permit) => {
                response.map(|body| recording.responses(body))
            }
            // The client's next attempt gets the copy.
            () = self.offline.outage(), if is_answerable => {
                self.count(RelayOutcome::Unavailable);
                Status::unavailable("no controller is reachable").into_http()
            }
        }
    }

    async fn send(
        &self,
        client: ClientHistory,
        request: Request<RequestBody>,
        permit: OwnedSemaphorePermit,
    ) -> Response<Body> {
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
