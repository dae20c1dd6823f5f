//! Request mirroring. Copies are sent concurrently, are never waited for, and their responses are
//! discarded.

use super::connection::OutboundConnection;
use super::destination::{BoundBackend, ClusterBalancer};
use super::request::{AttemptLimits, send_attempt};
use crate::http::{Body, BodyCopy, ConnectionAuth, CopyError, Interim, Upgrade};
use crate::metrics::Metrics;
use http::Request;
use http::request::Parts;
use http_body::Body as _;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// In-flight copies per mirror and worker, each with a body of up to 64 KiB. Further ones are
/// skipped.
pub(super) const MAX_MIRRORED: usize = 64;
/// Timeout from the request head to the end of the mirror's response. It bounds how long a slow
/// mirror holds a permit.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(15);

/// A backend that receives copies of a route's requests.
#[derive(Debug)]
pub(super) struct BoundMirror {
    backend: BoundBackend,
    per_million: u32,
    permits: Arc<Semaphore>,
}

/// A mirrored request in flight.
struct MirrorRequest {
    cluster: Arc<ClusterBalancer>,
    parts: Parts,
    copy: BodyCopy,
    key: u64,
}

/// Copies a request to each mirror that samples it. Returns the body that the original must use.
pub(super) fn mirror_request(
    connection: &OutboundConnection,
    service: &Arc<str>,
    mirrors: &[BoundMirror],
    parts: &Parts,
    body: Body,
) -> Body {
    // An upgraded connection is bidirectional, so it cannot be mirrored.
    if mirrors.is_empty() || parts.extensions.get::<Upgrade>().is_some() {
        return body;
    }
    let sampled = mirrors.iter().filter(|mirror| mirror.sample());
    sampled.fold(body, |body, mirror| {
        mirror.send_copy(connection, service, parts, body)
    })
}

impl BoundMirror {
    /// Creates a mirror. All routes that mirror to the same backend share `permits`.
    pub(super) fn new(backend: BoundBackend, per_million: u32, permits: Arc<Semaphore>) -> Self {
        Self {
            backend,
            per_million,
            permits,
        }
    }

    pub(super) fn backend(&self) -> &BoundBackend {
        &self.backend
    }

    fn sample(&self) -> bool {
        rand::random_range(0..1_000_000) < self.per_million
    }

    fn send_copy(
        &self,
        connection: &OutboundConnection,
        service: &Arc<str>,
        parts: &Parts,
        body: Body,
    ) -> Body {
        let (metrics, backend) = (
            &connection.outbound.shared.metrics,
            self.backend.name.clone(),
        );
        let Some(cluster) = self.backend.cluster.clone() else {
            metrics.mirrored(service, &backend, "failed");
            return body;
        };
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            metrics.mirrored(service, &backend, "overloaded");
            return body;
        };
        let mut parts = parts.clone();
        Interim::detach(&mut parts);
        // The pinned connection is only for the client's own sequential requests.
        parts.extensions.remove::<ConnectionAuth>();
        let (body, copy) = BodyCopy::tee(body);
        let request = MirrorRequest {
            key: cluster.hash_key(connection.client_hash, &parts),
            cluster,
            parts,
            copy,
        };
        let (metrics, service): (Metrics, _) = (metrics.clone(), service.clone());
        connection.outbound.shared.tasks.spawn(async move {
            let sent = tokio::time::timeout(MIRROR_TIMEOUT, request.run()).await;
            metrics.mirrored(&service, &backend, sent.unwrap_or("timed_out"));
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
        let request = Request::from_parts(self.parts, body);
        let Some(lease) = self.cluster.pick(Instant::now(), self.key, &[]) else {
            return "failed";
        };
        let sending = send_attempt(
            &self.cluster,
            lease,
            request,
            None,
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
