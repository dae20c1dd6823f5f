//! Trace context propagation and sampling: decides whether a request is traced.

use super::context::{ContextFormat, ReceivedContext, SamplingDecision, SpanContext};
use super::id::{SpanId, TraceId};
use super::{b3, w3c};
use http::HeaderMap;

/// Reads the first valid context. W3C wins over B3.
fn extract(headers: &HeaderMap) -> Option<ReceivedContext> {
    w3c::extract(headers)
        .or_else(|| b3::extract_single(headers))
        .or_else(|| b3::extract_multi(headers))
}

/// Writes a context in the format in which its trace arrived.
pub(super) fn inject(context: &SpanContext, headers: &mut HeaderMap) {
    match context.format {
        ContextFormat::W3c { .. } => w3c::inject(context, headers),
        ContextFormat::B3Single => b3::inject_single(context, headers),
        ContextFormat::B3Multi => b3::inject_multi(context, headers),
    }
}

/// Returns the context of a new span if the request is sampled. `draw` is a random number below
/// [`MILLION`].
///
/// If the proxy itself decides against sampling, it writes that decision to `headers`. Otherwise
/// every later hop would draw again, and start a trace that lacks its beginning.
pub(super) fn sample(headers: &mut HeaderMap, per_million: u32, draw: u32) -> Option<SpanContext> {
    let received = extract(headers);
    let decision = match received.and_then(|received| received.decision) {
        Some(SamplingDecision::Denied) => return None,
        Some(decision) => decision,
        // This proxy starts no traces, so the decision is left to the applications.
        None if per_million == 0 => return None,
        None if draw < per_million => SamplingDecision::Sampled,
        None => SamplingDecision::Denied,
    };
    let (format, ids) = match received {
        Some(received) => (received.format, received.ids),
        None => {
            // The state belongs to another trace.
            headers.remove(w3c::TRACESTATE);
            // Parsers of the first edition of the standard may reject the flag.
            (ContextFormat::W3c { is_random: false }, None)
        }
    };
    let (trace_id, parent_id) = ids.unzip();
    let context = SpanContext {
        format,
        decision,
        trace_id: trace_id.unwrap_or_else(TraceId::random),
        span_id: SpanId::random(),
        parent_id,
    };
    if decision == SamplingDecision::Denied {
        inject(&context, headers);
        return None;
    }
    Some(context)
}

/// Panics unless the next hop reads the context that this hop forwards.
#[cfg(any(test, feature = "testing"))]
pub fn check_round_trip(mut headers: HeaderMap) {
    let before = headers.clone();
    let Some(context) = sample(&mut headers, proxy_rules::snapshot::MILLION, 0) else {
        assert_eq!(headers, before, "an unsampled request is unchanged");
        return;
    };
    inject(&context, &mut headers);
    let expected = ReceivedContext {
        format: context.format,
        ids: Some((context.trace_id, context.span_id)),
        decision: Some(context.decision),
    };
    assert_eq!(extract(&headers), Some(expected), "{before:?}");
}

#[cfg(test)]
mod tests;
