//! Connects a record to the spans of its request.

use super::{EndReason, Party, Record, RecordKind};
use crate::telemetry::trace::{
    RequestSummary, RequestTrace, SpanOutcome, SpanPeer, SpanQueue, SpanRole,
};
use http::request::Parts;
use proxy_rules::snapshot::TracingConfig;

impl Record {
    /// Samples the request, and updates the trace context in its headers.
    pub fn start_trace(
        &mut self,
        role: SpanRole,
        config: &TracingConfig,
        queue: &SpanQueue,
        head: &mut Parts,
    ) {
        let is_grpc = self.kind == RecordKind::Grpc;
        self.trace = RequestTrace::start(role, config, queue, head, is_grpc);
        self.trace_id = self.trace.as_deref().map(RequestTrace::trace_id);
    }

    /// Enqueues the spans of a completed request, if it is sampled.
    pub fn finish_trace(&mut self) {
        let Some(trace) = self.trace.take() else {
            return;
        };
        trace.finish(&RequestSummary {
            client: SpanPeer::from(&self.client),
            route: self.route.as_deref(),
            backend: self.backend.as_deref(),
            policy: self.policy.as_deref(),
            outcome: SpanOutcome {
                status: self.status,
                grpc_status: self.grpc_status,
                reason: self.reason.map(EndReason::name),
                is_cancelled: self.reason == Some(EndReason::Cancelled),
            },
            is_forwarded: self.first_byte.is_some(),
        });
    }
}

impl From<&Party> for SpanPeer {
    fn from(party: &Party) -> Self {
        Self {
            address: party.address,
            identity: party.identity.clone(),
        }
    }
}
