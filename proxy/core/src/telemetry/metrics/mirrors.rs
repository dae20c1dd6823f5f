//! Metrics of mirrored requests. They have their own families, because the client never sees a
//! mirror's response, and its success rate must not depend on it.

use super::bounded::BoundedFamily;
use super::labels::{
    CLASSES, MirrorLabels, MirrorLatencyLabels, MirrorStatusLabels, class_index, grpc_index,
};
use super::latency::LatencyHistogram;
use super::{FamilyBuilder, MAX_HISTOGRAMS, Metrics};
use http::StatusCode;
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::time::Duration;

/// The result of sending a copy to a mirror.
#[derive(Debug, Default)]
pub struct MirrorResponse {
    /// `None` if the mirror did not respond, or truncated its response.
    pub status: Option<StatusCode>,
    /// The gRPC status in the headers or the trailers.
    pub grpc_status: Option<u32>,
    /// The time from sending the copy to the end of the response, or to the failure.
    pub duration: Duration,
}

#[derive(Debug)]
pub(super) struct MirrorMetrics {
    outcomes: BoundedFamily<MirrorLabels, Counter>,
    requests: BoundedFamily<MirrorStatusLabels, Counter>,
    pub(super) latency: BoundedFamily<MirrorLatencyLabels, LatencyHistogram>,
}

impl MirrorMetrics {
    pub(super) fn new(builder: &mut FamilyBuilder<'_>) -> Self {
        Self {
            outcomes: builder.family("mirrored", "Mirrored requests, by outcome"),
            requests: builder.family(
                "mirror_requests",
                "Completed requests to a mirror, by status class",
            ),
            latency: builder.family_with_limit(
                MAX_HISTOGRAMS,
                "mirror_request_duration_seconds",
                "Duration of requests to a mirror in seconds",
            ),
        }
    }
}

impl Metrics {
    /// Counts a mirrored request to `service` with this outcome, even if the copy was skipped.
    pub fn mirrored(&self, service: &str, backend: &str, outcome: &'static str) {
        let labels = MirrorLabels {
            service: service.to_owned(),
            backend: backend.to_owned(),
            outcome,
        };
        let family = &self.families.mirrors.outcomes;
        family.get(&labels, self.workload()).inc();
    }

    /// Counts a copy of a request to `service` against the mirror `backend`.
    pub fn mirror_finished(&self, service: &str, backend: &str, response: &MirrorResponse) {
        let class = CLASSES[class_index(response.status)];
        let counter = self.mirror_requests(service, backend, class, response.grpc_status);
        counter.inc();
        let latency = self.mirror_latency(service, backend);
        latency.observe(response.duration, 1);
    }

    pub(super) fn mirror_requests(
        &self,
        service: &str,
        backend: &str,
        status: &'static str,
        grpc_status: Option<u32>,
    ) -> Arc<Counter> {
        let grpc_status = grpc_status.map(|status| grpc_index(status).to_string());
        let labels = MirrorStatusLabels {
            service: service.to_owned(),
            backend: backend.to_owned(),
            status,
            grpc_status: grpc_status.unwrap_or_default(),
        };
        self.families.mirrors.requests.get(&labels, self.workload())
    }

    pub(super) fn mirror_latency(&self, service: &str, backend: &str) -> Arc<LatencyHistogram> {
        let labels = MirrorLatencyLabels {
            service: service.to_owned(),
            backend: backend.to_owned(),
        };
        self.histogram(&self.families.mirrors.latency, &labels)
    }
}
