//! Tests of the spans and the trace context of a request through both proxies.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, TestProxy};
use proxy_core::testing::apps::{echo_server, eventually, send_raw};
use proxy_core::testing::spans::attribute;
use proxy_core::testing::{CLIENT, SERVER, SERVICE};
use proxy_rules::snapshot::Protocol;
use xds_api::opentelemetry::proto::trace::v1::{Span, span::SpanKind};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALLER: &str = "b7ad6b7169203331";

/// Sends a request with one more header, and returns the response, which echoes the request.
async fn send(pair: &ProxyPair, header: &str) -> String {
    let request =
        format!("GET /a?b=c HTTP/1.1\r\nhost: api\r\n{header}\r\nconnection: close\r\n\r\n");
    send_raw(pair.listen, &request).await
}

async fn only_span(proxy: &TestProxy) -> Span {
    let mut spans = Vec::new();
    eventually("a span", || {
        spans.extend(proxy.take_spans());
        !spans.is_empty()
    })
    .await;
    assert_eq!(spans.len(), 1, "{spans:?}");
    spans.remove(0)
}

#[tokio::test]
async fn context_is_continued_only_while_tracing_is_on() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let w3c = format!("traceparent: 00-{TRACE}-{CALLER}-01");
    let b3 = format!("b3: {TRACE}-{CALLER}-1");
    assert!(send(&pair, &w3c).await.contains(&w3c));
    assert!(!send(&pair, &b3).await.contains("traceparent"));
    pair.client.enable_tracing();
    pair.server.enable_tracing();
    for header in [w3c, b3] {
        let echoed = send(&pair, &header).await;
        let (client, server) = (only_span(&pair.client).await, only_span(&pair.server).await);
        assert_eq!(
            [client.kind(), server.kind()],
            [SpanKind::Client, SpanKind::Server]
        );
        assert_eq!(hex::encode(&client.parent_span_id), CALLER);
        assert_eq!(server.parent_span_id, client.span_id);
        let forwarded = format!("{TRACE}-{}", hex::encode(&server.span_id));
        assert!(echoed.contains(&forwarded), "{echoed}");
        for (span, key, expected) in [
            (&client, "url.full", "http://api/a"),
            (&client, "http.response.status_code", "200"),
            (&client, "maille.backend", SERVICE),
            (&client, "maille.peer", SERVER),
            (&server, "url.path", "/a"),
            (&server, "server.address", "api"),
            (&server, "client.address", "127.0.0.1"),
            (&server, "maille.peer", CLIENT),
        ] {
            assert_eq!(attribute(span, key), expected, "{key}");
        }
    }
}

#[tokio::test]
async fn request_without_an_endpoint_has_a_span_with_the_reason() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    pair.client.enable_tracing();
    pair.endpoints(Vec::new());
    send(&pair, "accept: */*").await;
    let span = only_span(&pair.client).await;
    assert_eq!(span.kind(), SpanKind::Client);
    assert_eq!(attribute(&span, "error.type"), "no_endpoint");
}
