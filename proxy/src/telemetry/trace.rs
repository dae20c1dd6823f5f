//! Distributed tracing: propagates W3C and B3 trace context, and builds OpenTelemetry spans.
//!
//! An inbound request has one server span, and a routed request one client span for each attempt.
//! Finished spans wait in a [`SpanQueue`] for [`crate::data_path::span_export`].

mod id;
mod context;
mod b3;
mod w3c;
mod propagation;
mod attributes;
mod outcome;
mod queue;
mod request;
#[cfg(test)]
mod tests;

pub(crate) use attributes::string_attribute;
pub(crate) use id::TraceId;
pub(crate) use outcome::SpanOutcome;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) use propagation::check_round_trip;
pub(crate) use queue::SpanQueue;
pub(crate) use request::{RequestSummary, RequestTrace, SpanPeer, SpanRole};
pub(crate) use w3c::TRACEPARENT;
