//! The metrics of open requests. The traffic statistics track those, so a scrape copies them from
//! there, and a request pays for them only once.

use super::bounded::BoundedFamily;
use super::labels::ServiceLabels;
use super::{Direction, FamilyBuilder};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use xds_api::maille::v1::TrafficStats;

/// The open requests of one service, and the body bytes since the proxy started.
#[derive(Debug)]
pub struct ServiceActivity {
    /// The `direction` label.
    pub direction: Direction,
    /// The `service` label.
    pub service: Arc<str>,
    /// The figures.
    pub stats: TrafficStats,
}

/// The activity of one workload, with its `workload` label.
struct ActivitySource(
    Option<Arc<str>>,
    Box<dyn Fn() -> Vec<ServiceActivity> + Send>,
);

impl fmt::Debug for ActivitySource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("ActivitySource").field(&self.0).finish()
    }
}

#[derive(Debug)]
pub(super) struct ActivityMetrics {
    sources: Mutex<Vec<ActivitySource>>,
    in_flight: BoundedFamily<ServiceLabels, Gauge>,
    oldest: BoundedFamily<ServiceLabels, Gauge<f64, AtomicU64>>,
    streams: BoundedFamily<ServiceLabels, Gauge>,
    request_bytes: BoundedFamily<ServiceLabels, Counter>,
    response_bytes: BoundedFamily<ServiceLabels, Counter>,
}

impl ActivityMetrics {
    pub(super) fn new(builder: &mut FamilyBuilder<'_>) -> Self {
        Self {
            sources: Mutex::default(),
            in_flight: builder.family(
                "requests_in_flight",
                "Requests that are waiting for their response headers",
            ),
            oldest: builder.family(
                "oldest_request_age_seconds",
                "Age in seconds of the oldest request that is waiting for its response headers",
            ),
            streams: builder.family(
                "streams_open",
                "Responses that have begun but not ended, such as WebSockets and gRPC streams",
            ),
            request_bytes: builder.family(
                "request_body_bytes",
                "Bytes of request bodies, counted as they flow",
            ),
            response_bytes: builder.family(
                "response_body_bytes",
                "Bytes of response bodies, counted as they flow",
            ),
        }
    }

    pub(super) fn add_source(
        &self,
        workload: Option<Arc<str>>,
        read: impl Fn() -> Vec<ServiceActivity> + Send + 'static,
    ) {
        let mut sources = self.sources.lock();
        sources.push(ActivitySource(workload, Box::new(read)));
    }

    /// Copies the current values of all sources.
    pub(super) fn refresh(&self) {
        let sources = self.sources.lock();
        for ActivitySource(workload, read) in sources.iter() {
            for ServiceActivity {
                direction,
                service,
                stats,
            } in read()
            {
                let (service, workload) = (service.to_string(), workload.as_ref());
                let labels = ServiceLabels { direction, service };
                let age = Duration::from_millis(stats.oldest_in_flight_millis);
                self.oldest.get(&labels, workload).set(age.as_secs_f64());
                for (family, count) in [
                    (&self.in_flight, stats.in_flight),
                    (&self.streams, stats.streams_open),
                ] {
                    family.get(&labels, workload).set(count.cast_signed());
                }
                for (family, bytes) in [
                    (&self.request_bytes, stats.request_bytes),
                    (&self.response_bytes, stats.response_bytes),
                ] {
                    family
                        .get(&labels, workload)
                        .inner()
                        .fetch_max(bytes, Relaxed);
                }
            }
        }
    }
}
