//! Request metrics of one route or port. Each status counter is looked up once, then only
//! incremented.

use super::labels::{
    CLASSES, ErrorStatusLabels, GRPC_STATUSES, GrpcLabels, LatencyLabels, ResponseLabels,
    StatusLabels, class_index, grpc_index,
};
use super::latency::LatencyHistogram;
use super::{Metrics, RequestLabels};
use http::StatusCode;
use prometheus_client::metrics::counter::Counter;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The kinds of response whose counters a route caches. Few routes see more, and others are looked
/// up for each request.
const CACHED_RESPONSES: usize = 6;

/// The labels that differ between the responses of one route or port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ResponseKind {
    status: Option<StatusCode>,
    grpc_status: Option<u32>,
    /// `None` if the request reached no endpoint.
    is_mtls: Option<bool>,
}

/// The request counters and latency histogram of one route or port.
#[derive(Debug)]
pub struct RequestMetrics {
    metrics: Metrics,
    labels: RequestLabels,
    classes: [OnceLock<Arc<Counter>>; CLASSES.len()],
    grpc: [OnceLock<Arc<Counter>>; GRPC_STATUSES],
    responses: [OnceLock<(ResponseKind, Arc<Counter>)>; CACHED_RESPONSES],
    latency: OnceLock<Arc<LatencyHistogram>>,
}

impl RequestMetrics {
    pub(super) fn new(metrics: Metrics, labels: RequestLabels) -> Self {
        Self {
            metrics,
            labels,
            classes: Default::default(),
            grpc: Default::default(),
            responses: Default::default(),
            latency: OnceLock::new(),
        }
    }

    /// Records a completed request. `status` is `None` if its client left before the response.
    pub fn finished(&self, status: Option<StatusCode>, duration: Duration) {
        let class = class_index(status);
        let counter = self.classes[class].get_or_init(|| self.class_counter(class));
        counter.inc();
        if let Some(status) = status.filter(|status| status.as_u16() >= 400) {
            self.error_status_counter(status).inc();
        }
        let latency = self.latency.get_or_init(|| self.histogram());
        latency.observe(duration, 1);
    }

    /// Returns the metrics that these belong to.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Counts the final status of a gRPC request.
    pub fn grpc(&self, status: u32) {
        let index = grpc_index(status);
        let counter = self.grpc[index].get_or_init(|| self.grpc_counter(index));
        counter.inc();
    }

    /// Counts a completed request once, under both of its statuses. A query cannot derive this from
    /// the other counters, because their difference is not monotonic.
    pub(crate) fn response(
        &self,
        status: Option<StatusCode>,
        grpc_status: Option<u32>,
        is_mtls: Option<bool>,
    ) {
        let kind = ResponseKind {
            status,
            // gRPC responds with 200. Other combinations would multiply the folded series.
            grpc_status: grpc_status.filter(|_| status.is_none_or(|it| it == StatusCode::OK)),
            is_mtls,
        };
        for slot in &self.responses {
            let (cached, counter) = slot.get_or_init(|| (kind, self.response_counter(kind)));
            if *cached == kind {
                counter.inc();
                return;
            }
        }
        self.response_counter(kind).inc();
    }

    fn response_counter(&self, kind: ResponseKind) -> Arc<Counter> {
        let grpc_status = kind.grpc_status.map(|code| grpc_index(code).to_string());
        let labels = ResponseLabels {
            direction: self.labels.direction,
            service: self.labels.service.clone(),
            backend: self.labels.backend.clone(),
            peer: self.labels.peer.clone(),
            tls: match kind.is_mtls {
                Some(true) => "mesh",
                Some(false) => "none",
                None => "",
            },
            http_status: kind.status.map_or(0, |status| status.as_u16()),
            grpc_status: grpc_status.unwrap_or_default(),
        };
        let families = &self.metrics.families;
        families.responses.get(&labels, self.metrics.workload())
    }

    fn class_counter(&self, class: usize) -> Arc<Counter> {
        let labels = self.labels.clone();
        let labels = StatusLabels {
            direction: labels.direction,
            service: labels.service,
            route: labels.route,
            backend: labels.backend,
            peer: labels.peer,
            status: CLASSES[class],
        };
        let families = &self.metrics.families;
        families.requests.get(&labels, self.metrics.workload())
    }

    fn error_status_counter(&self, status: StatusCode) -> Arc<Counter> {
        let labels = ErrorStatusLabels {
            direction: self.labels.direction,
            service: self.labels.service.clone(),
            route: self.labels.route.clone(),
            http_status: status.as_u16(),
        };
        let families = &self.metrics.families;
        families
            .error_statuses
            .get(&labels, self.metrics.workload())
    }

    fn grpc_counter(&self, status: usize) -> Arc<Counter> {
        let labels = self.labels.clone();
        let labels = GrpcLabels {
            direction: labels.direction,
            service: labels.service,
            route: labels.route,
            backend: labels.backend,
            peer: labels.peer,
            grpc_status: u32::try_from(status).unwrap_or_default(),
        };
        let families = &self.metrics.families;
        families.grpc.get(&labels, self.metrics.workload())
    }

    fn histogram(&self) -> Arc<LatencyHistogram> {
        let labels = &self.labels;
        let labels = LatencyLabels {
            direction: labels.direction,
            service: labels.service.clone(),
            route: labels.route.clone(),
            backend: labels.backend.clone(),
        };
        self.metrics
            .histogram(&self.metrics.families.latency, &labels)
    }
}
