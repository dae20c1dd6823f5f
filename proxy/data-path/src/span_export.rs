//! The span exporter: sends one workload's spans to the collector in batches, by OTLP.
//!
//! An export is routed like the application's requests, so it uses the collector's routes, load
//! balancer and mTLS. A batch that still fails after its retries is counted and discarded.

mod otlp;
#[cfg(test)]
mod tests;

pub(crate) use otlp::{PREFIX_BYTES, frame};

use crate::router::{ClientInfo, Destination, RESOLVE_TIMEOUT, Router};
use crate::shared::WorkerContext;
use futures_util::future::BoxFuture;
use otlp::ExportError;
use proxy_core::telemetry::metrics::{Direction, Metrics};
use proxy_core::util::dns_client::HostResolver;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_rules::snapshot::{Locality, Resolution, Snapshot, TracingConfig};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, timeout};
use xds_api::backoff::Backoff;
use xds_api::opentelemetry::proto::trace::v1::Span;
use xds_api::otlp::EXPORT_TIMEOUT;

/// Spans in one export, which is OpenTelemetry's default. Even with the longest attributes, they
/// stay below a collector's default message limit of 4 MiB.
const MAX_BATCH_SPANS: usize = 512;
/// How long a span waits for others to fill its batch.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// How long a batch is retried, which covers a collector's restart. Later spans wait in the queue.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(500), Duration::from_secs(5));
/// The time for the last exports at shutdown, which is within the grace period of vital tasks.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The exporter of one workload.
#[derive(Debug)]
pub struct SpanExporter {
    shared: WorkerContext,
    router: Router,
    log_throttle: LogThrottle<()>,
}

impl SpanExporter {
    /// Creates the exporter without starting it.
    pub fn new(shared: WorkerContext, locality: Locality, dns: Arc<HostResolver>) -> Self {
        // Exports are not the workload's traffic, so they are counted where nothing reads them.
        let uncounted = WorkerContext {
            metrics: Metrics::new(),
            ..shared.clone()
        };
        Self {
            shared,
            router: Router::new(uncounted, Direction::Outbound, locality).with_dns(dns),
            log_throttle: LogThrottle::default(),
        }
    }

    /// Exports the spans of `queue` until shutdown, and then those that remain.
    pub fn run(self, queue: Receiver<Span>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let stopping = self.shared.tasks.stopping();
            let flush_expired = async {
                stopping.cancelled().await;
                sleep(FLUSH_TIMEOUT).await;
            };
            tokio::select! {
                () = self.export_all(queue) => {}
                () = self.subscribe_to_collector() => {}
                () = flush_expired => {}
            }
        })
    }

    /// Keeps the collector's endpoints in the snapshot. Otherwise the first export would depend on
    /// the xDS client, which has no controller in an outage and has stopped at shutdown.
    async fn subscribe_to_collector(&self) {
        let collector = |snapshot: &Snapshot| snapshot.tracing().map(|it| it.collector.clone());
        let resolver = &self.shared.resolver;
        let mut snapshots = resolver.snapshots().clone();
        loop {
            let current = self.shared.snapshot(|snapshot| collector(snapshot));
            if let Some(name) = &current {
                let deadline = Instant::now() + RESOLVE_TIMEOUT;
                resolver.resolve(name, deadline).await;
            }
            let _subscription = current.as_ref().map(|name| resolver.hold(name));
            let changed = snapshots.wait_for(|snapshot| collector(snapshot) != current);
            let is_closed = changed.await.is_err();
            if is_closed {
                return pending().await;
            }
        }
    }

    async fn export_all(&self, mut queue: Receiver<Span>) {
        let stopping = self.shared.tasks.stopping();
        loop {
            let mut batch = Vec::new();
            let filling = fill_batch(&mut queue, &mut batch);
            let is_stopping = stopping.run_until_cancelled(filling).await.is_none();
            if is_stopping {
                // A closed queue yields its remaining spans without waiting for more.
                queue.close();
                fill_batch(&mut queue, &mut batch).await;
            }
            if batch.is_empty() {
                return;
            }
            self.export_batch(batch).await;
        }
    }

    /// Exports a batch, and counts the outcome.
    async fn export_batch(&self, batch: Vec<Span>) {
        let (metrics, count) = (&self.shared.metrics, batch.len());
        let (stopping, started) = (self.shared.tasks.stopping(), Instant::now());
        let mut backoff = RETRY_BACKOFF;
        let (config, error) = loop {
            let Some(config) = self.shared.snapshot(|snapshot| snapshot.tracing().cloned()) else {
                // Tracing was turned off while the spans were queued.
                return metrics.spans("dropped", count);
            };
            // Boxed, so that the task stays small while tracing is off.
            let result = timeout(EXPORT_TIMEOUT, Box::pin(self.send(&config, batch.clone()))).await;
            let Err(error) = result.unwrap_or(Err(ExportError::Timeout)) else {
                return metrics.spans("exported", count);
            };
            if !error.is_transient() || started.elapsed() > RETRY_PERIOD || stopping.is_cancelled()
            {
                break (config, error);
            }
            let delay = backoff
                .next_delay()
                .max(error.retry_after().min(RETRY_PERIOD));
            stopping.run_until_cancelled(sleep(delay)).await;
        };
        let failed = error.failed_spans(count);
        if failed < count {
            metrics.spans("exported", count - failed);
        }
        metrics.spans("failed", failed);
        if self.log_throttle.should_log((), Instant::now()) {
            let collector = config.authority.as_str();
            tracing::warn!(collector, spans = failed, %error, "cannot export spans; check the collector, and `tracing.collector` in MeshSettings");
        }
    }

    async fn send(&self, config: &TracingConfig, batch: Vec<Span>) -> Result<(), ExportError> {
        let destination = self.destination(&config.collector).await?;
        let mut request = otlp::request(config, batch)?;
        if let Some(id) = &config.headers_id {
            let headers = self.shared.client_keys.headers(id);
            request
                .headers_mut()
                .extend(headers.ok_or(ExportError::NoHeaders)?);
        }
        let client = ClientInfo::default();
        let routing = self
            .router
            .route(&destination, &client, request, Instant::now());
        otlp::read_response(config, routing.await).await
    }

    /// Binds the collector's current routes. The router keeps the connections between exports.
    async fn destination(&self, name: &str) -> Result<Destination, ExportError> {
        let deadline = Instant::now() + RESOLVE_TIMEOUT;
        let listener = match self.shared.resolver.resolve(name, deadline).await {
            Resolution::Found(listener) => listener,
            Resolution::Missing => return Err(ExportError::NoService),
            Resolution::Unavailable => return Err(ExportError::Unresolved),
        };
        let snapshot = self.shared.snapshot(Arc::clone);
        let routes = listener.routes.as_ref().ok_or(ExportError::OpaquePort)?;
        let routes = snapshot.routes.get(routes);
        let label = format!(
            "{}/{}:{}",
            listener.namespace, listener.service, listener.port
        );
        let mut destination = self.router.bind(label.into(), routes, &snapshot);
        destination.subscription = Some(listener.name.clone());
        destination.is_internal = true;
        Ok(destination)
    }
}

/// Waits for a span, and then for more until the batch is full or its delay has passed. If this is
/// cancelled, `batch` keeps the spans received so far.
async fn fill_batch(queue: &mut Receiver<Span>, batch: &mut Vec<Span>) {
    if batch.is_empty() {
        queue.recv_many(batch, MAX_BATCH_SPANS).await;
    }
    let filling = async {
        loop {
            let free = MAX_BATCH_SPANS - batch.len();
            if free == 0 || queue.recv_many(batch, free).await == 0 {
                return;
            }
        }
    };
    // A timeout only means that the batch is not full.
    timeout(BATCH_DELAY, filling).await.ok();
}
