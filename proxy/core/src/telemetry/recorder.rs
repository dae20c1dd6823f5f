//! Completes a [`Record`] and passes it to its consumers: metrics, load reports, the access log,
//! the debug log, traffic statistics and taps.
//!
//! Completion is the drop of the [`Recorder`], so it also covers a request whose task is cancelled.
//! A new consumer is one more call in that `Drop`.

use crate::telemetry::access_log::AccessLog;
use crate::telemetry::metrics::{
    ConnectionLabels, InFlightGuard, Metrics, OpenConnection, RequestMetrics,
};
use crate::telemetry::record::{
    EndReason, Record, RecordDetails, RecordKind, RequestHead, grpc_deadline, operation,
};
use crate::telemetry::traffic::TrafficMonitor;
use http::Request;
use proxy_rules::snapshot::AccessLogConfig;
use std::sync::Arc;
use std::time::Duration;

/// The gRPC status of an RPC that its client cancelled.
pub const GRPC_CANCELLED: u32 = 1;
/// The gRPC status that clients see for an interrupted RPC.
pub const GRPC_UNKNOWN: u32 = 2;
/// The gRPC status of an RPC that its client cancelled at its deadline.
const GRPC_DEADLINE_EXCEEDED: u32 = 4;

/// The owner of a record in flight. Always boxed, so that it takes no space in tasks and bodies.
#[derive(Debug)]
pub struct Recorder {
    /// The record so far.
    pub record: Record,
    counters: Counters,
    /// The load report entry of the attempt that produced the response.
    load: Option<InFlightGuard>,
    access_log: Option<(AccessLog, Arc<AccessLogConfig>)>,
    traffic: TrafficMonitor,
    /// The duration from which a cancelled gRPC call has missed its deadline.
    deadline: Option<Duration>,
}

#[derive(Debug)]
enum Counters {
    /// Looked up in advance for the route or port.
    Request(Arc<RequestMetrics>),
    Connection(Metrics),
}

impl Recorder {
    /// Starts recording a request.
    pub fn request(
        record: Record,
        metrics: &Arc<RequestMetrics>,
        traffic: &TrafficMonitor,
    ) -> Box<Self> {
        Self::new(record, Counters::Request(metrics.clone()), traffic)
    }

    /// Starts recording a connection.
    pub fn connection(
        mut record: Record,
        metrics: &Metrics,
        traffic: &TrafficMonitor,
    ) -> Box<Self> {
        record.details = traffic.is_tapped().then(|| RecordDetails::new(None));
        Self::new(record, Counters::Connection(metrics.clone()), traffic)
    }

    fn new(record: Record, counters: Counters, traffic: &TrafficMonitor) -> Box<Self> {
        Box::new(Self {
            record,
            counters,
            load: None,
            access_log: None,
            traffic: traffic.clone(),
            deadline: None,
        })
    }

    /// Records the request as the client sent it. Returns the details, if a consumer needs them.
    pub fn inspect<B>(&mut self, request: &Request<B>) -> Option<&RecordDetails> {
        let (method, path) = (request.method(), request.uri().path());
        self.record.operation = Some(operation(self.record.kind, method, path));
        if self.record.kind == RecordKind::Grpc {
            self.deadline = grpc_deadline(request.headers());
        }
        let is_tapped = self.traffic.is_tapped();
        if !is_tapped && self.access_log.is_none() {
            return None;
        }
        let mut head = RequestHead::new(request);
        if let Some((_, config)) = &self.access_log {
            head.copy_logged(request.headers(), &config.headers);
        }
        if is_tapped {
            head.headers = request.headers().clone();
        }
        Some(self.record.details.insert(RecordDetails::new(Some(head))))
    }

    /// Counts the request under the backend with this name and these metrics.
    pub fn set_backend(&mut self, name: &Arc<str>, metrics: &Arc<RequestMetrics>) {
        self.record.backend = Some(name.clone());
        self.counters = Counters::Request(metrics.clone());
    }

    /// Keeps the attempt that produced the response in flight until completion.
    pub fn set_load(&mut self, load: InFlightGuard) {
        self.load = Some(load);
    }

    /// Writes the record to the access log at completion. Call this before [`Self::inspect`].
    pub fn log_to(&mut self, log: &AccessLog, config: &Arc<AccessLogConfig>) {
        self.access_log = Some((log.clone(), Arc::clone(config)));
        if self.record.kind == RecordKind::Connection {
            self.record.details = Some(RecordDetails::new(None));
        }
    }

    /// Counts the connection as open, and returns its byte counters. These do not wait for
    /// completion, because a connection can last for days.
    pub fn open(&mut self, metrics: &Metrics) -> OpenConnection {
        let peer = self.record.peer().identity.as_deref();
        let mut open = metrics.connection(&ConnectionLabels {
            direction: self.record.direction,
            service: self.record.service.to_string(),
            protocol: "tcp",
            tls: if peer.is_some() { "mesh" } else { "none" },
            peer: peer.unwrap_or_default().to_owned(),
        });
        let group = self.traffic.open(&mut self.record);
        open.metrics.read.add_counter(&group.client_bytes);
        open.metrics.written.add_counter(&group.server_bytes);
        if let Some(details) = &self.record.details {
            open.metrics.read.add_counter(&details.received);
            open.metrics.written.add_counter(&details.sent);
        }
        open
    }

    /// Completes the record of traffic that the proxy failed or rejected.
    pub fn fail(mut self: Box<Self>, name: &'static str) {
        self.record.reason = Some(EndReason::Failed(name));
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let record = &mut self.record;
        record.duration = record.started.elapsed();
        let has_response = record.status.is_some();
        if record.kind != RecordKind::Connection && !has_response {
            record.reason.get_or_insert(EndReason::Cancelled);
        }
        if record.reason == Some(EndReason::Cancelled)
            && matches!(record.grpc_status, None | Some(GRPC_CANCELLED))
            && self.deadline.is_some_and(|it| record.duration >= it)
        {
            record.grpc_status = Some(GRPC_DEADLINE_EXCEEDED);
        }
        if let Some(load) = self.load.as_mut().filter(|_| record.has_failed()) {
            load.mark_failed();
        }
        if record.kind == RecordKind::Grpc && has_response {
            record.grpc_status.get_or_insert(GRPC_UNKNOWN);
        }
        record.finish_trace();
        record.log_completion();
        self.counters.count(record);
        if let Some((log, config)) = &self.access_log
            && !record.is_abandoned()
        {
            log.write_record(record, config);
        }
        self.traffic.complete(record);
    }
}

impl Counters {
    fn count(&self, record: &Record) {
        let metrics = match self {
            Self::Request(requests) => {
                requests.finished(record.status, record.duration);
                if record.kind == RecordKind::Grpc || record.grpc_status.is_some() {
                    requests.grpc(record.grpc_status.unwrap_or(GRPC_CANCELLED));
                }
                let peer = record.peer();
                let is_mtls = peer.address.map(|_| peer.identity.is_some());
                requests.response(record.status, record.grpc_status, is_mtls);
                requests.metrics()
            }
            Self::Connection(metrics) => metrics,
        };
        if let Some(label) = record.reason.and_then(EndReason::error_label) {
            metrics.error(record.direction, &record.service, label);
        }
    }
}
