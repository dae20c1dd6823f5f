//! Distributed tracing: propagates W3C and B3 trace context, and builds OpenTelemetry spans.
//!
//! An inbound request has one server span, and a routed request one client span for each attempt.
//! Finished spans wait in a [`SpanQueue`] for the data path's `span_export`.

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
pub(crate) use id::TraceId;
pub use outcome::SpanOutcome;
#[cfg(any(test, feature = "testing"))]
pub use propagation::check_round_trip;
pub use queue::SpanQueue;
pub(crate) use request::{RequestSummary, RequestTrace};
pub use request::{SpanPeer, SpanRole};
pub use w3c::TRACEPARENT;
