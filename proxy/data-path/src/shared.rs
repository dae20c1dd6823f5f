//! State that the inbound and outbound data paths share.

use crate::accept::Acceptors;
use crate::balance::Affinities;
use crate::rate_limit::RateLimiter;
use proxy_core::config::HttpLimits;
use proxy_core::telemetry::access_log::AccessLog;
use proxy_core::telemetry::metrics::{Direction, Metrics};
use proxy_core::telemetry::record::{Record, RecordKind};
use proxy_core::telemetry::recorder::Recorder;
use proxy_core::telemetry::trace::SpanQueue;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::drain::Drain;
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::{DestinationResolver, Snapshot};
use proxy_wire::http;
use proxy_wire::http::{Handler, SharedSlots};
use proxy_wire::tcp::Stream;
use proxy_wire::tls::{ClientKeys, TlsContext};
use proxy_wire::transport;
use std::sync::Arc;
use tokio::sync::watch;

/// The data path's state for one worker. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WorkerContext {
    /// The mesh configuration and destination resolver.
    pub resolver: Arc<dyn DestinationResolver>,
    /// This workload's TLS context, once it has a certificate.
    pub tls_context: watch::Receiver<Option<Arc<TlsContext>>>,
    /// The keys of its client certificates for external services.
    pub client_keys: ClientKeys,
    /// The traffic metrics.
    pub metrics: Metrics,
    /// The traffic statistics and taps.
    pub traffic: TrafficMonitor,
    /// The token buckets of inbound rate limits.
    pub limiter: RateLimiter,
    /// The endpoints of the clients with session affinity.
    pub affinities: Affinities,
    /// The access log.
    pub access_log: AccessLog,
    /// The spawner of connection tasks.
    pub tasks: Tasks,
    /// Tracks in-flight work for graceful shutdown.
    pub drain: Drain,
    /// The accept loops of all workers.
    pub acceptors: Acceptors,
    /// The workload's queue of finished spans.
    pub spans: SpanQueue,
    /// Limits on HTTP messages and streams.
    pub limits: HttpLimits,
    /// The slots for requests that the HTTP/2 clients of this direction share.
    pub slots: SharedSlots,
}

/// Process-wide state that belongs to no workload.
#[derive(Debug, Clone)]
pub struct ProcessContext {
    /// Metrics of connections that belong to no workload.
    pub metrics: Metrics,
    /// The spawner of connection tasks.
    pub tasks: Tasks,
    /// Tracks in-flight work for graceful shutdown.
    pub drain: Drain,
    /// The accept loops of all workers.
    pub acceptors: Acceptors,
}

impl WorkerContext {
    /// Calls `read` with the current snapshot. Do not retain what it returns.
    pub(crate) fn snapshot<T>(&self, read: impl FnOnce(&Arc<Snapshot>) -> T) -> T {
        read(&self.resolver.snapshots().borrow())
    }

    /// Returns this workload's identity, once it has a certificate.
    pub(crate) fn identity(&self) -> Option<Arc<str>> {
        let context = self.tls_context.borrow();
        context
            .as_ref()
            .map(|context| context.identity().id.clone())
    }

    /// Starts recording a connection to `service`, which is empty if that is unknown.
    pub(crate) fn record_connection(&self, direction: Direction, service: &str) -> Box<Recorder> {
        let record = Record::new(direction, RecordKind::Connection, service.into());
        let mut recorder = Recorder::connection(record, &self.metrics, &self.traffic);
        if direction == Direction::Outbound {
            self.log_outbound(&mut recorder);
        }
        recorder
    }

    /// Makes the access log include a call of the workload, if it logs those.
    pub(crate) fn log_outbound(&self, recorder: &mut Recorder) {
        if let Some(config) = self.snapshot(|snapshot| snapshot.outbound_log().cloned()) {
            recorder.log_to(&self.access_log, &config);
        }
    }

    /// Records traffic that was rejected before it could be routed or authorized.
    pub(crate) fn record_rejection(
        &self,
        direction: Direction,
        service: &str,
        reason: &'static str,
    ) {
        self.record_connection(direction, service).fail(reason);
    }

    /// Serves an HTTP/1 connection. After `shutdown` has completed, it takes no new request.
    pub(crate) fn serve_http1<E: Future<Output = ()>, H: Handler>(
        &self,
        stream: Stream,
        shutdown: E,
        handler: H,
    ) -> impl Future<Output = ()> + use<E, H> {
        http::serve_http1(stream, self.limits, self.drain.guard(), shutdown, handler)
    }

    /// Serves an HTTP/2 connection in the same way. The future is boxed, so that the tasks of other
    /// connections need no space for it.
    pub(crate) fn serve_http2<E: Future<Output = ()>, H: Handler>(
        &self,
        stream: Stream,
        client: transport::ClientKind,
        shutdown: E,
        handler: H,
    ) -> impl Future<Output = ()> + use<E, H> {
        let (capacity, work) = ((self.limits, self.slots.clone()), self.drain.guard());
        let path = stream.path();
        let io = stream.into_io();
        Box::pin(http::serve_http2(
            io, path, client, capacity, work, shutdown, handler,
        ))
    }
}
