//! Request mirroring. Copies are sent concurrently, are never waited for, and their responses are
//! counted and discarded.

use super::attempt::{AttemptLimits, send_attempt};
use super::clusters::ClusterBalancer;
use super::destination::{BoundRoute, Destination};
use super::{ClientInfo, Router};
use http::Request;
use http::request::Parts;
use http_body::Body as _;
use proxy_core::telemetry::metrics::MirrorResponse;
use proxy_rules::filter::FilterContext;
use proxy_rules::snapshot::Snapshot;
use proxy_wire::http::{Body, BodyCopy, ConnectionAuth, CopyError, Interim, Upgrade, grpc_status};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// In-flight copies per mirror and worker, each with a body of up to 64 KiB. Further ones are
/// skipped.
const MAX_MIRRORED: usize = 64;
/// Timeout for the request's body, and then for the mirror's response. It bounds how long a slow
/// client or mirror holds a permit.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(15);

/// A backend that receives copies of a route's requests.
#[derive(Debug)]
pub(super) struct BoundMirror {
    pub(super) name: Arc<str>,
    pub(super) cluster: Option<Arc<ClusterBalancer>>,
    /// Shared by all routes that mirror to the cluster.
    permits: Arc<Semaphore>,
}

/// A mirrored request in flight.
struct MirrorRequest {
    cluster: Arc<ClusterBalancer>,
    parts: Parts,
    key: u64,
}

impl BoundRoute {
    /// Returns the mirrors that the filters have selected.
    pub(super) fn selected_mirrors(
        &self,
        context: &FilterContext<'_>,
    ) -> impl Iterator<Item = &BoundMirror> {
        let selected = context.mirrors.iter();
        selected.filter_map(|mirror| self.mirrors.iter().find(|it| it.name == mirror.cluster))
    }
}

impl Router {
    pub(super) fn bind_mirror(&self, name: &Arc<str>, snapshot: &Snapshot) -> BoundMirror {
        let cluster = self.balancer(name, snapshot);
        let mut cache = self.cache();
        let permits = cache.mirror_permits.entry(name.clone());
        let permits = permits.or_insert_with(|| Arc::new(Semaphore::new(MAX_MIRRORED)));
        BoundMirror {
            name: name.clone(),
            cluster,
            permits: permits.clone(),
        }
    }

    /// Sends a copy of a request to `mirror`. Returns the body that the original must use.
    pub(super) fn mirror(
        &self,
        mirror: &BoundMirror,
        destination: &Destination,
        client: &ClientInfo,
        head: &Parts,
        body: Body,
    ) -> Body {
        // An upgraded connection is bidirectional, so it cannot be mirrored.
        if head.extensions.get::<Upgrade>().is_some() {
            return body;
        }
        let metrics = self.shared.metrics.clone();
        let (service, backend) = (destination.name.clone(), mirror.name.clone());
        let count = move |outcome, response: Option<MirrorResponse>| {
            if let Some(response) = response {
                metrics.mirror_finished(&service, &backend, &response);
            }
            metrics.mirrored(&service, &backend, outcome);
        };
        let Some(cluster) = mirror.cluster.clone() else {
            count("failed", Some(MirrorResponse::default()));
            return body;
        };
        let Ok(permit) = mirror.permits.clone().try_acquire_owned() else {
            count("overloaded", None);
            return body;
        };
        let mut parts = head.clone();
        Interim::detach(&mut parts);
        // The pinned connection is only for the client's own sequential requests.
        parts.extensions.remove::<ConnectionAuth>();
        let (body, copy) = BodyCopy::tee(body);
        let key = cluster.hash_key(client.hash, &parts);
        let request = MirrorRequest {
            cluster,
            parts,
            key,
        };
        self.shared.tasks.spawn(async move {
            let (outcome, response) = request.run(copy).await;
            count(outcome, response);
            drop(permit);
        });
        body
    }
}

impl MirrorRequest {
    /// Waits for the body and sends the copy. Returns the `outcome` label, and a result unless the
    /// body was unavailable, which is not the mirror's fault.
    async fn run(self, copy: BodyCopy) -> (&'static str, Option<MirrorResponse>) {
        let body = match timeout(MIRROR_TIMEOUT, copy.collect()).await {
            Ok(Ok(body)) => body,
            Ok(Err(CopyError::TooLarge)) => return ("body_too_large", None),
            Ok(Err(CopyError::Interrupted)) => return ("broken_off", None),
            Err(_) => return ("timed_out", None),
        };
        let (started, mut result) = (Instant::now(), MirrorResponse::default());
        let outcome = timeout(MIRROR_TIMEOUT, self.send(body, &mut result)).await;
        result.duration = started.elapsed();
        (outcome.unwrap_or("timed_out"), Some(result))
    }

    /// Sends the copy, fills in `result` as the response arrives, and returns the `outcome` label.
    async fn send(self, body: Body, result: &mut MirrorResponse) -> &'static str {
        let Ok(_permit) = self.cluster.try_request() else {
            return "overloaded";
        };
        let request = Box::new(Request::from_parts(self.parts, body));
        let Some(lease) = self
            .cluster
            .pick(Instant::now(), self.key, &[], &mut rand::rng())
        else {
            return "failed";
        };
        let sending = send_attempt(
            &self.cluster,
            lease,
            request,
            AttemptLimits::default(),
            None,
            |_| false,
        );
        let (Ok(response), _attempt) = sending.await else {
            return "failed";
        };
        result.status = Some(response.status());
        result.grpc_status = grpc_status(response.headers());
        let mut body = response.into_body();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let Ok(frame) = frame else {
                // No client notices a truncated copy, so it must not count as a success.
                *result = MirrorResponse::default();
                return "failed";
            };
            if let Some(trailers) = frame.trailers_ref() {
                result.grpc_status = grpc_status(trailers);
            }
        }
        "answered"
    }
}
