//! W3C Trace Context: the `traceparent` header.

use super::context::{ContextFormat, ReceivedContext, SamplingDecision, SpanContext, set_header};
use super::id::{SpanId, TraceId, parse_hex};
use http::{HeaderMap, HeaderName};

/// The header with the trace ID, the caller's span and the sampling decision.
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The header with vendors' data about the trace in `traceparent`.
pub(super) const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

const INVALID_VERSION: u128 = 0xff;
const SAMPLED_FLAG: u8 = 1;
const RANDOM_FLAG: u8 = 2;
/// The length of `tracestate` that vendors must propagate. A span omits a longer one.
const MAX_STATE_BYTES: usize = 512;

/// Reads the context. Returns `None` if the header is absent, repeated or invalid.
pub(super) fn extract(headers: &HeaderMap) -> Option<ReceivedContext> {
    let mut values = headers.get_all(TRACEPARENT).into_iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return None;
    };
    let mut fields = value.as_bytes().trim_ascii().split(|byte| *byte == b'-');
    let version = parse_hex(fields.next()?, 2)?;
    let trace_id = TraceId::parse(fields.next()?, 32)?;
    let span_id = SpanId::parse(fields.next()?)?;
    let flags = u8::try_from(parse_hex(fields.next()?, 2)?).ok()?;
    // Only a later version may append fields.
    if version == INVALID_VERSION || (version == 0 && fields.next().is_some()) {
        return None;
    }
    let decision = if flags & SAMPLED_FLAG == 0 {
        SamplingDecision::Denied
    } else {
        SamplingDecision::Sampled
    };
    Some(ReceivedContext {
        format: ContextFormat::W3c {
            is_random: flags & RANDOM_FLAG != 0,
        },
        ids: Some((trace_id, span_id)),
        decision: Some(decision),
    })
}

/// Writes the context as version 0, without the flags that are unknown to that version.
pub(super) fn inject(context: &SpanContext, headers: &mut HeaderMap) {
    let flags = flags(context);
    let text = format!("00-{}-{}-{flags:02x}", context.trace_id, context.span_id);
    set_header(headers, TRACEPARENT, text);
}

/// Returns the trace flags of a context of any format.
pub(super) fn flags(context: &SpanContext) -> u8 {
    let is_random = context.format == ContextFormat::W3c { is_random: true };
    let is_sampled = context.decision != SamplingDecision::Denied;
    (u8::from(is_random) * RANDOM_FLAG) | (u8::from(is_sampled) * SAMPLED_FLAG)
}

/// Returns the `tracestate` that belongs to a context, with all its header lines joined.
pub(super) fn state(context: &SpanContext, headers: &HeaderMap) -> String {
    let lines = headers.get_all(TRACESTATE).into_iter();
    let lines: Vec<&str> = lines.filter_map(|line| line.to_str().ok()).collect();
    let is_w3c = matches!(context.format, ContextFormat::W3c { .. });
    let state = Some(lines.join(",")).filter(|state| is_w3c && state.len() <= MAX_STATE_BYTES);
    state.unwrap_or_default()
}
