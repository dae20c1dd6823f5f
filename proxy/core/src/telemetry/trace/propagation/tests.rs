//! Tests of the header formats and of the sampling decision.
#![allow(clippy::unwrap_used)]

use super::*;
use http::{HeaderName, HeaderValue};
use proptest::prelude::*;

/// The placeholders in the tests' headers, with their values.
const IDS: [(&str, &str); 3] = [
    ("TRACE", "0af7651916cd43dd8448eb211c80319c"),
    ("SHORT", "463ac35c9f6413ad"),
    ("CALLER", "b7ad6b7169203331"),
];
/// Sampling rates, each with a draw.
const WON: (u32, u32) = (10, 9);
const LOST: (u32, u32) = (10, 10);
const NEVER: (u32, u32) = (0, 0);

/// Parses `name=value name=value`.
fn parse_headers(text: &str) -> HeaderMap {
    let expand = |text: String, (name, id): (&str, &str)| text.replace(name, id);
    let text = IDS.into_iter().fold(text.to_owned(), expand);
    let mut headers = HeaderMap::new();
    for (name, value) in text.split(' ').filter_map(|field| field.split_once('=')) {
        let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
        headers.append(name, HeaderValue::from_str(value).unwrap());
    }
    headers
}

/// Checks the forwarded headers, with `NEW` for each generated ID. `None` means that they are
/// unchanged and the request is not traced.
#[track_caller]
fn check(received: &str, (per_million, draw): (u32, u32), expected: Option<&str>) {
    let mut headers = parse_headers(received);
    let context = sample(&mut headers, per_million, draw);
    if let Some(context) = &context {
        inject(context, &mut headers);
    }
    let Some(expected) = expected else {
        assert_eq!((context, headers), (None, parse_headers(received)));
        return;
    };
    let placeholder = |field: &str| match IDS.into_iter().find(|(_, id)| *id == field) {
        Some((name, _)) => name.to_owned(),
        None if field.len() >= 16 => "NEW".to_owned(),
        None => field.to_owned(),
    };
    let mut lines = Vec::new();
    for (name, value) in &headers {
        let fields: Vec<_> = value
            .to_str()
            .unwrap()
            .split('-')
            .map(placeholder)
            .collect();
        lines.push(format!("{name}={}", fields.join("-")));
    }
    lines.sort();
    let mut expected: Vec<&str> = expected.split(' ').collect();
    expected.sort_unstable();
    assert_eq!(lines, expected);
    let is_denied = extract(&headers).unwrap().decision == Some(SamplingDecision::Denied);
    assert_eq!(context.is_none(), is_denied);
}

#[test]
fn sampled_w3c_context_is_continued() {
    check(
        "baggage=a traceparent=00-TRACE-CALLER-01 tracestate=v",
        NEVER,
        Some("baggage=a traceparent=00-TRACE-NEW-01 tracestate=v"),
    );
    let known_flags = Some("traceparent=00-TRACE-NEW-03");
    check("traceparent=00-TRACE-CALLER-ff", NEVER, known_flags);
    let version_0 = Some("traceparent=00-TRACE-NEW-01");
    check("traceparent=cc-TRACE-CALLER-01-more", NEVER, version_0);
}

#[test]
fn unsampled_context_is_forwarded_unchanged() {
    for received in [
        "traceparent=00-TRACE-CALLER-00 tracestate=v",
        "traceparent=00-TRACE-CALLER-02 b3=TRACE-CALLER-1",
        "b3=0",
        "b3=TRACE-CALLER-0",
        "x-b3-sampled=0",
        "x-b3-traceid=TRACE x-b3-spanid=CALLER x-b3-sampled=false",
    ] {
        check(received, WON, None);
    }
}

#[test]
fn absent_or_invalid_context_starts_a_trace_at_the_configured_rate() {
    for received in [
        "",
        "tracestate=v",
        "traceparent= tracestate=v",
        "traceparent=00-00000000000000000000000000000000-CALLER-01",
        "traceparent=00-TRACE-0000000000000000-01",
        "traceparent=00-0AF7651916CD43DD8448EB211C80319C-CALLER-01",
        "traceparent=00-SHORT-CALLER-01",
        "traceparent=00-TRACE-CALLER-1",
        "traceparent=00-TRACE-CALLER-+1",
        "traceparent=00-TRACE-CALLER-01-more",
        "traceparent=cc-TRACE-CALLER-01more",
        "traceparent=ff-TRACE-CALLER-01",
        "traceparent=00-TRACE-CALLER-01 traceparent=00-TRACE-CALLER-01",
    ] {
        check(received, WON, Some("traceparent=00-NEW-NEW-01"));
        check(received, LOST, Some("traceparent=00-NEW-NEW-00"));
        check(received, NEVER, None);
    }
    for received in ["b3=TRACE", "b3=TRACE-CALLER-x", "x-b3-traceid=TRACE"] {
        let expected = format!("{received} traceparent=00-NEW-NEW-01");
        check(received, WON, Some(&expected));
    }
}

#[test]
fn single_b3_header_is_continued() {
    check("b3=TRACE-CALLER-1", NEVER, Some("b3=TRACE-NEW-1-CALLER"));
    check(
        "b3=SHORT-CALLER-d-SHORT",
        NEVER,
        Some("b3=SHORT-NEW-d-CALLER"),
    );
    check("b3=1", NEVER, Some("b3=NEW-NEW-1"));
    check("b3=TRACE-CALLER", WON, Some("b3=TRACE-NEW-1-CALLER"));
    check("b3=TRACE-CALLER", LOST, Some("b3=TRACE-NEW-0-CALLER"));
    check("b3=TRACE-CALLER", NEVER, None);
}

#[test]
fn multiple_b3_headers_are_continued() {
    check(
        "x-b3-traceid=SHORT x-b3-spanid=CALLER x-b3-parentspanid=SHORT x-b3-sampled=true",
        NEVER,
        Some("x-b3-parentspanid=CALLER x-b3-sampled=1 x-b3-spanid=NEW x-b3-traceid=SHORT"),
    );
    check(
        "x-b3-traceid=TRACE x-b3-spanid=CALLER x-b3-flags=1",
        NEVER,
        Some("x-b3-flags=1 x-b3-parentspanid=CALLER x-b3-spanid=NEW x-b3-traceid=TRACE"),
    );
    check(
        "x-b3-traceid=TRACE x-b3-spanid=CALLER",
        LOST,
        Some("x-b3-parentspanid=CALLER x-b3-sampled=0 x-b3-spanid=NEW x-b3-traceid=TRACE"),
    );
}

#[test]
fn w3c_wins_over_b3() {
    check(
        "b3=SHORT-CALLER-0 traceparent=00-TRACE-CALLER-01",
        NEVER,
        Some("b3=SHORT-CALLER-0 traceparent=00-TRACE-NEW-01"),
    );
}

proptest! {
    #[test]
    fn next_hop_reads_what_is_forwarded(
        fields in prop::collection::vec(
            (
                "traceparent|b3|x-b3-(traceid|spanid|parentspanid|sampled|flags)",
                "([0f]{2}-)?([0-9a-f]{16}){1,2}(-[0-9a-f]{16})?(-0?[01d])?(-[0-9a-f]{16})?|[01d]|[!-~]{0,60}",
            ),
            0..6,
        ),
    ) {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
            headers.append(name, HeaderValue::from_str(&value).unwrap());
        }
        check_round_trip(headers);
    }

    #[test]
    fn valid_ids_are_read_in_every_format(trace in 1..=u128::MAX, span in 1..=u64::MAX) {
        let (trace, span) = (format!("{trace:032x}"), format!("{span:016x}"));
        for text in [
            format!("traceparent=00-{trace}-{span}-01"),
            format!("b3={trace}-{span}"),
            format!("x-b3-traceid={trace} x-b3-spanid={span}"),
        ] {
            let (trace_id, span_id) = extract(&parse_headers(&text)).unwrap().ids.unwrap();
            prop_assert_eq!(trace_id.to_string(), trace.clone());
            prop_assert_eq!(span_id.to_string(), span.clone());
        }
    }
}
