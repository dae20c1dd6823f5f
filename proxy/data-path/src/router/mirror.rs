//! Request mirroring. Copies are sent concurrently, are never waited for, and their responses are
//! discarded.

use super::attempt::{AttemptLimits, send_attempt};
use super::clusters::ClusterBalancer;
use super::destination::{BoundRoute, Destination};
use super::{ClientInfo, Router};
use http::Request;
use http::request::Parts;
use http_body::Body as _;
use proxy_rules::filter::FilterContext;
use proxy_rules::snapshot::Snapshot;
use proxy_wire::http::{Body, BodyCopy, ConnectionAuth, CopyError, Interim, Upgrade};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// In-flight copies per mirror and worker, each with a body of up to 64 KiB. Further ones are
/// skipped.
const MAX_MIRRORED: usize = 64;
/// Timeout from the request head to the end of the mirror's response. It bounds how long a slow
/// mirror holds a permit.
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
    copy: BodyCopy,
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
        let count = move |outcome| metrics.mirrored(&service, &backend, outcome);
        let Some(cluster) = mirror.cluster.clone() else {
            count("failed");
            return body;
        };
        let Ok(permit) = mirror.permits.clone().try_acquire_owned() else {
            count("overloaded");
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
            copy,
            key,
        };
        self.shared.tasks.spawn(async move {
            let sent = tokio::time::timeout(MIRROR_TIMEOUT, request.run()).await;
            count(sent.unwrap_or("timed_out"));
            drop(permit);
        });
        body
    }
}

impl MirrorRequest {
    /// Sends the copy, and returns the `outcome` label.
    async fn run(self) -> &'static str {
        let body = match self.copy.collect().await {
            Ok(body) => body,
            Err(CopyError::TooLarge) => return "body_too_large",
            Err(CopyError::Interrupted) => return "broken_off",
        };
        let Ok(_permit) = self.cluster.try_request() else {
            return "overloaded";
        };
        let request = Box::new(Request::from_parts(self.parts, body));
        let Some(lease) = self.cluster.pick(Instant::now(), self.key, &[]) else {
            return "failed";
        };
        let sending = send_attempt(
            &self.cluster,
            lease,
            request,
            AttemptLimits::default(),
            None,
        );
        let (Ok(response), _attempt) = sending.await else {
            return "failed";
        };
        let mut body = response.into_body();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            if frame.is_err() {
                return "failed";
            }
        }
        "answered"
    }
}
