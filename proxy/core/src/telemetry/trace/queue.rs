//! The bounded queue of finished spans.

use crate::telemetry::metrics::Metrics;
use tokio::sync::mpsc;
use xds_api::opentelemetry::proto::trace::v1::Span;

/// Queue limit, which is OpenTelemetry's default. A span takes about 2 KiB. Further spans are
/// dropped and counted, so that a slow collector never delays a request.
pub(super) const MAX_QUEUED_SPANS: usize = 2_048;

/// The sending end of one workload's span queue, shared by all workers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct SpanQueue {
    sender: mpsc::Sender<Span>,
    metrics: Metrics,
}

impl SpanQueue {
    /// Creates a queue, and returns it with the exporter's end.
    pub fn new(metrics: &Metrics) -> (Self, mpsc::Receiver<Span>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_SPANS);
        let metrics = metrics.clone();
        (Self { sender, metrics }, receiver)
    }

    /// Enqueues a span without waiting.
    pub fn push(&self, span: Span) {
        if self.sender.try_send(span).is_err() {
            self.metrics.spans("dropped", 1);
        }
    }
}
