//! The trace context of a request, independent of its header format.

use super::id::{SpanId, TraceId};
use http::{HeaderMap, HeaderName, HeaderValue};

/// The headers that carry a trace context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContextFormat {
    /// `traceparent`, with its flag that declares the trace ID random.
    W3c { is_random: bool },
    /// `b3`.
    B3Single,
    /// `x-b3-traceid` and its siblings.
    B3Multi,
}

/// Whether the spans of a trace are recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SamplingDecision {
    Denied,
    Sampled,
    /// Sampled, and marked as B3's debug.
    Debug,
}

/// The context that a request arrived with. B3 allows IDs without a decision, and the reverse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReceivedContext {
    pub(super) format: ContextFormat,
    /// The trace, and the caller's span.
    pub(super) ids: Option<(TraceId, SpanId)>,
    pub(super) decision: Option<SamplingDecision>,
}

/// A span's position in its trace, which the proxy sends with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) format: ContextFormat,
    pub(super) decision: SamplingDecision,
    pub(super) trace_id: TraceId,
    pub(super) span_id: SpanId,
    /// `None` for the root of the trace.
    pub(super) parent_id: Option<SpanId>,
}

/// Replaces a header with `text`, which consists of IDs and flags.
pub(super) fn set_header(headers: &mut HeaderMap, name: HeaderName, text: String) {
    if let Ok(value) = HeaderValue::try_from(text) {
        headers.insert(name, value);
    }
}
