//! Zipkin's B3 propagation, in one header or in several.

use super::context::{ContextFormat, ReceivedContext, SamplingDecision, SpanContext, set_header};
use super::id::{SpanId, TraceId};
use http::{HeaderMap, HeaderName, HeaderValue};

const SINGLE: HeaderName = HeaderName::from_static("b3");
const TRACE_ID: HeaderName = HeaderName::from_static("x-b3-traceid");
const SPAN_ID: HeaderName = HeaderName::from_static("x-b3-spanid");
const PARENT_ID: HeaderName = HeaderName::from_static("x-b3-parentspanid");
const SAMPLED: HeaderName = HeaderName::from_static("x-b3-sampled");
const FLAGS: HeaderName = HeaderName::from_static("x-b3-flags");

/// Reads `b3`, which is a decision alone or `<trace>-<span>[-<decision>[-<parent>]]`.
pub(super) fn extract_single(headers: &HeaderMap) -> Option<ReceivedContext> {
    let value = first_value(headers, SINGLE)?;
    let context = |ids, decision| ReceivedContext {
        format: ContextFormat::B3Single,
        ids,
        decision,
    };
    if let Some(decision) = parse_decision(value) {
        return Some(context(None, Some(decision)));
    }
    let mut fields = value.splitn(4, |byte| *byte == b'-');
    let ids = parse_ids(fields.next()?, fields.next()?)?;
    let decision = match fields.next() {
        Some(field) => Some(parse_decision(field)?),
        None => None,
    };
    if let Some(parent) = fields.next() {
        SpanId::parse(parent)?;
    }
    Some(context(Some(ids), decision))
}

/// Reads the `x-b3-…` headers.
pub(super) fn extract_multi(headers: &HeaderMap) -> Option<ReceivedContext> {
    let value = |name| first_value(headers, name);
    let ids = match (value(TRACE_ID), value(SPAN_ID)) {
        (None, None) => None,
        (trace_id, span_id) => Some(parse_ids(trace_id?, span_id?)?),
    };
    let decision = match (value(FLAGS), value(SAMPLED)) {
        (Some(b"1"), _) => Some(SamplingDecision::Debug),
        // Tracers that predate the specification send words.
        (_, Some(b"1" | b"true")) => Some(SamplingDecision::Sampled),
        (_, Some(b"0" | b"false")) => Some(SamplingDecision::Denied),
        _ => None,
    };
    (ids.is_some() || decision.is_some()).then_some(ReceivedContext {
        format: ContextFormat::B3Multi,
        ids,
        decision,
    })
}

pub(super) fn inject_single(context: &SpanContext, headers: &mut HeaderMap) {
    let decision = match context.decision {
        SamplingDecision::Denied => '0',
        SamplingDecision::Sampled => '1',
        SamplingDecision::Debug => 'd',
    };
    let (trace_id, span_id) = (format_trace_id(context.trace_id), context.span_id);
    let text = match context.parent_id {
        Some(parent_id) => format!("{trace_id}-{span_id}-{decision}-{parent_id}"),
        None => format!("{trace_id}-{span_id}-{decision}"),
    };
    set_header(headers, SINGLE, text);
}

pub(super) fn inject_multi(context: &SpanContext, headers: &mut HeaderMap) {
    set_header(headers, TRACE_ID, format_trace_id(context.trace_id));
    set_header(headers, SPAN_ID, context.span_id.to_string());
    match context.parent_id {
        Some(parent_id) => set_header(headers, PARENT_ID, parent_id.to_string()),
        None => drop(headers.remove(PARENT_ID)),
    }
    let (name, value) = match context.decision {
        SamplingDecision::Denied => (SAMPLED, "0"),
        SamplingDecision::Sampled => (SAMPLED, "1"),
        SamplingDecision::Debug => (FLAGS, "1"),
    };
    headers.insert(name, HeaderValue::from_static(value));
}

/// Returns the first value of a header, which in B3 wins over its repetitions.
fn first_value(headers: &HeaderMap, name: HeaderName) -> Option<&[u8]> {
    Some(headers.get(name)?.as_bytes().trim_ascii())
}

fn parse_ids(trace_id: &[u8], span_id: &[u8]) -> Option<(TraceId, SpanId)> {
    let trace_id = TraceId::parse(trace_id, 32).or_else(|| TraceId::parse(trace_id, 16))?;
    Some((trace_id, SpanId::parse(span_id)?))
}

fn parse_decision(field: &[u8]) -> Option<SamplingDecision> {
    match field {
        b"0" => Some(SamplingDecision::Denied),
        b"1" => Some(SamplingDecision::Sampled),
        b"d" => Some(SamplingDecision::Debug),
        _ => None,
    }
}

/// Keeps a 64-bit ID short, because the tracer that generated it may read no other length.
fn format_trace_id(id: TraceId) -> String {
    match id.to_u64() {
        Some(short) => format!("{short:016x}"),
        None => id.to_string(),
    }
}
