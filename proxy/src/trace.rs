//! Distributed tracing: propagates W3C and B3 trace context, and builds OpenTelemetry spans.
//!
//! An inbound request has one server span, and a routed request one client span for each attempt.
//! Finished spans wait in a [`SpanQueue`] for [`crate::trace_export`].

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

pub use attributes::string_attribute;
pub use id::TraceId;
pub use outcome::SpanOutcome;
pub use propagation::MILLION;
#[cfg(any(test, feature = "fuzz"))]
pub use propagation::check_round_trip;
pub use queue::SpanQueue;
pub use request::{RequestSummary, RequestTrace, SpanPeer, SpanRole};
pub use w3c::TRACEPARENT;
