//! Tests of the spans of a request: names, attributes, errors and parents.
#![allow(clippy::unwrap_used)]

use super::queue::MAX_QUEUED_SPANS;
use super::*;
use crate::telemetry::metrics::Metrics;
use crate::testing::spans::{attribute, tracing_config};
use SpanRole::{Client, Server};
use http::{HeaderMap, Request, StatusCode};
use xds_api::opentelemetry::proto::trace::v1::{Span, span::SpanKind};

const CONTEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// Returns the spans of a request, which is written as `METHOD target [header=value…]`.
fn spans(
    role: SpanRole,
    line: &str,
    attempts: &[Option<SpanOutcome>],
    summary: &RequestSummary<'_>,
) -> Vec<Span> {
    let mut words = line.split(' ');
    let mut request = Request::builder().method(words.next().unwrap());
    request = request.uri(words.next().unwrap());
    for (name, value) in words.filter_map(|word| word.split_once('=')) {
        request = request.header(name, value);
    }
    let (mut head, ()) = request.body(()).unwrap().into_parts();
    let (queue, mut receiver) = SpanQueue::new(&Metrics::new());
    let is_grpc = line.contains("application/grpc");
    let mut trace =
        RequestTrace::start(role, &tracing_config(), &queue, &mut head, is_grpc).unwrap();
    for result in attempts {
        trace.start_attempt(SpanPeer::default(), &mut HeaderMap::new());
        if let Some(outcome) = result {
            trace.end_attempt(*outcome);
        }
    }
    trace.finish(summary);
    std::iter::from_fn(|| receiver.try_recv().ok()).collect()
}

fn outcome(status: u16, grpc_status: Option<u32>, reason: Option<&'static str>) -> SpanOutcome {
    SpanOutcome {
        status: StatusCode::from_u16(status).ok(),
        grpc_status,
        reason,
        is_cancelled: reason == Some("cancelled"),
    }
}

fn summary(outcome: SpanOutcome, is_forwarded: bool) -> RequestSummary<'static> {
    RequestSummary {
        outcome,
        is_forwarded,
        ..RequestSummary::default()
    }
}

#[test]
fn span_describes_the_request_without_its_query() {
    let check = |role: SpanRole, line: &str, name: &str, expected: &[(&str, &str)]| {
        let span = spans(role, line, &[], &RequestSummary::default()).remove(0);
        assert_eq!(span.name, name, "{line}");
        for (key, value) in expected {
            assert_eq!(attribute(&span, key), *value, "{key} of {line}");
        }
        assert!(!format!("{span:?}").contains("secret"), "{span:?}");
    };
    check(
        Server,
        "GET /cart/7?sig=secret host=web:8080 user-agent=curl",
        "GET",
        &[
            ("http.request.method", "GET"),
            ("network.protocol.version", "1.1"),
            ("server.address", "web"),
            ("server.port", "8080"),
            ("url.path", "/cart/7"),
            ("url.scheme", "http"),
            ("user_agent.original", "curl"),
        ],
    );
    check(
        Client,
        "PURGE http://ann:secret@[fd00::1]/a?secret",
        "HTTP",
        &[
            ("http.request.method", "_OTHER"),
            ("http.request.method_original", "PURGE"),
            ("server.address", "fd00::1"),
            ("server.port", "80"),
            ("url.full", "http://[fd00::1]/a"),
        ],
    );
    check(
        Client,
        "POST /shop.Cart/Add content-type=application/grpc",
        "shop.Cart/Add",
        &[("rpc.system.name", "grpc"), ("rpc.method", "shop.Cart/Add")],
    );
    let malformed = "POST /cart/7 content-type=application/grpc";
    check(Server, malformed, "grpc", &[("rpc.method", "_OTHER")]);
    let long = format!("/{}", "a".repeat(600));
    let line = format!("GET {long}");
    check(Server, &line, "GET", &[("url.path", &long[..512])]);
}

#[test]
fn a_gateway_has_a_server_span_that_is_the_parent_of_its_attempts() {
    let mut summary = summary(outcome(200, None, None), true);
    summary.client.address = Some(([203, 0, 113, 7], 0).into());
    let line = format!("GET /cart host=shop.example traceparent={CONTEXT}");
    let found = spans(SpanRole::Gateway { is_tls: true }, &line, &[None], &summary);
    let [attempt, server] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(
        [attempt.kind(), server.kind()],
        [SpanKind::Client, SpanKind::Server]
    );
    assert_eq!(attempt.parent_span_id, server.span_id);
    assert_eq!(attribute(attempt, "url.full"), "http://shop.example/cart");
    for (key, value) in [
        ("url.scheme", "https"),
        ("url.path", "/cart"),
        ("server.port", "443"),
        ("client.address", "203.0.113.7"),
    ] {
        assert_eq!(attribute(server, key), value, "{key}");
    }
}

#[test]
fn errors_depend_on_the_side() {
    let check = |outcome: SpanOutcome, expected: [&str; 2]| {
        for (role, error_type) in [Server, Client].into_iter().zip(expected) {
            let span = spans(role, "GET /", &[], &summary(outcome, true)).remove(0);
            assert_eq!(attribute(&span, "error.type"), error_type, "{outcome:?}");
            assert_eq!(span.status.is_none(), error_type.is_empty(), "{outcome:?}");
        }
    };
    check(outcome(200, None, None), ["", ""]);
    check(outcome(404, None, None), ["", "404"]);
    check(outcome(503, None, None), ["503", "503"]);
    check(outcome(403, None, Some("denied")), ["", "denied"]);
    check(outcome(504, None, Some("timeout")), ["timeout"; 2]);
    check(outcome(200, None, Some("reset")), ["reset"; 2]);
    check(outcome(0, None, Some("cancelled")), ["", ""]);
    check(outcome(200, Some(0), None), ["", ""]);
    check(outcome(200, Some(1), Some("cancelled")), ["", ""]);
    check(outcome(200, Some(5), None), ["", "NOT_FOUND"]);
    check(outcome(200, Some(14), None), ["UNAVAILABLE"; 2]);
    check(outcome(200, Some(99), None), ["UNKNOWN"; 2]);
}

#[test]
fn each_attempt_has_a_client_span_with_its_own_outcome() {
    let check =
        |attempts: &[Option<SpanOutcome>], summary: RequestSummary<'_>, expected: &[&str]| {
            let line = format!("GET / traceparent={CONTEXT}");
            let mut found = Vec::new();
            for span in spans(Client, &line, attempts, &summary) {
                assert_eq!(span.kind(), SpanKind::Client);
                assert_eq!(hex::encode(&span.parent_span_id), "b7ad6b7169203331");
                let keys = [
                    "http.request.resend_count",
                    "http.response.status_code",
                    "error.type",
                ];
                found.push(keys.map(|key| attribute(&span, key)).join(","));
            }
            assert_eq!(found, expected);
        };
    let [ok, unavailable] = [200, 503].map(|status| Some(outcome(status, None, None)));
    let refused = Some(outcome(0, None, Some("connect")));
    let truncated = summary(outcome(200, None, Some("reset")), true);
    let timeout = || summary(outcome(504, None, Some("timeout")), false);
    let expected = [",,connect", "1,503,503", "2,200,reset"];
    check(&[refused, unavailable, ok], truncated, &expected);
    check(&[unavailable, None], timeout(), &[",503,503", "1,,timeout"]);
    check(&[unavailable], timeout(), &[",503,503"]);
    check(&[], timeout(), &[",504,timeout"]);
}

#[test]
fn attempts_of_a_new_trace_share_a_root() {
    let found = spans(Client, "GET /", &[None, None], &RequestSummary::default());
    let (root, attempts) = found.split_last().unwrap();
    assert_eq!((root.kind(), attempts.len()), (SpanKind::Internal, 2));
    assert!(root.parent_span_id.is_empty());
    for attempt in attempts {
        assert_eq!(attempt.trace_id, root.trace_id);
        assert_eq!(attempt.parent_span_id, root.span_id);
        assert!(root.start_time_unix_nano <= attempt.start_time_unix_nano);
        assert!(attempt.end_time_unix_nano <= root.end_time_unix_nano);
    }
}

#[test]
fn full_queue_drops_and_counts_spans() {
    let metrics = Metrics::new();
    let (queue, receiver) = SpanQueue::new(&metrics);
    for _ in 0..MAX_QUEUED_SPANS + 3 {
        queue.push(Span::default());
    }
    assert_eq!(receiver.len(), MAX_QUEUED_SPANS);
    let text = metrics.encode().unwrap();
    let dropped = r#"maille_trace_spans_total{outcome="dropped"} 3"#;
    assert!(text.contains(dropped), "{text}");
}
