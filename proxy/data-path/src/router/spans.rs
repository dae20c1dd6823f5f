//! The client spans of a routed request. Each function does nothing if the request is not traced.

use super::Router;
use super::destination::Destination;
use http::request::Parts;
use http::{Request, Response};
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::trace::{SpanOutcome, SpanPeer, SpanRole};
use proxy_wire::http::{Body, ExchangeError, grpc_status, is_grpc};

impl Router {
    /// Samples a request, before filters change it.
    pub(super) fn start_trace(
        &self,
        destination: &Destination,
        head: &mut Parts,
        record: &mut Record,
    ) {
        if let Some(config) = &destination.tracing
            && !destination.is_internal
        {
            record.start_trace(SpanRole::Client, config, &self.shared.spans, head);
        }
    }
}

/// Starts the span of the record's latest attempt, and adds its context to the request.
pub(super) fn start_attempt_span(record: &mut Record, request: &mut Request<Body>) {
    if let Some(trace) = &mut record.trace {
        trace.start_attempt(SpanPeer::from(&record.server), request.headers_mut());
    }
}

/// Records the result of the latest attempt in its span.
pub(super) fn end_attempt_span(
    record: &mut Record,
    result: &mut Result<Response<Body>, ExchangeError>,
) {
    let Some(trace) = &mut record.trace else {
        return;
    };
    trace.end_attempt(match result {
        Ok(response) => SpanOutcome {
            status: Some(response.status()),
            grpc_status: early_grpc_status(response),
            ..SpanOutcome::default()
        },
        Err(error) => SpanOutcome {
            reason: Some(error.failure().name()),
            ..SpanOutcome::default()
        },
    });
}

/// Returns the status of an RPC that has ended without a message, and may therefore be retried.
fn early_grpc_status(response: &mut Response<Body>) -> Option<u32> {
    if !is_grpc(response.headers()) {
        return None;
    }
    let in_headers = grpc_status(response.headers());
    in_headers.or_else(|| response.body_mut().peek_trailers().and_then(grpc_status))
}
