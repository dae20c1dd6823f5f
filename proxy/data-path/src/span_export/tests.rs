//! Tests of the exporter with a fake collector.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::pair::{TestProxy, client_snapshot, endpoint};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use proxy_core::telemetry::trace::SpanQueue;
use proxy_core::testing::LogCapture;
use proxy_core::testing::apps::{self, TEST_TIMEOUT};
use proxy_core::testing::free_address;
use proxy_core::testing::spans::tracing_config;
use proxy_rules::snapshot::Protocol;
use proxy_wire::testing::Authority;
use std::convert::Infallible;
use std::net::SocketAddr;
use tokio::sync::mpsc;
use tracing::Level;
use xds_api::opentelemetry::proto::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use xds_api::otlp::EXPORT_TRACEPARENT;

/// The headers and the message of each request that a collector received.
type Exports = mpsc::UnboundedReceiver<(HeaderMap, ExportTraceServiceRequest)>;

/// Starts a collector that responds with this gRPC status and number of rejected spans.
fn collector(status: u32, rejected_spans: i64) -> (SocketAddr, Exports) {
    let (sender, exports) = mpsc::unbounded_channel();
    let address = apps::http(move |request| {
        let sender = sender.clone();
        async move {
            let (head, body) = request.into_parts();
            let framed = body.collect().await.unwrap().to_bytes();
            let message = ExportTraceServiceRequest::decode(framed.slice(otlp::PREFIX_BYTES..));
            sender.send((head.headers, message.unwrap())).ok();
            let partial_success = Some(ExportTracePartialSuccess {
                rejected_spans,
                error_message: "too old".to_owned(),
            });
            let message = otlp::frame(&ExportTraceServiceResponse { partial_success });
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from(status));
            let frames: [Result<Frame<Bytes>, Infallible>; 2] =
                [Ok(Frame::data(message)), Ok(Frame::trailers(trailers))];
            Response::new(StreamBody::new(tokio_stream::iter(frames)))
        }
    });
    (address, exports)
}

/// Enqueues spans, and runs the exporter through its shutdown.
async fn export(collector: SocketAddr, protocol: Protocol, spans: usize) -> TestProxy {
    let snapshot = client_snapshot(free_address(), protocol, vec![endpoint(collector, None)]);
    let proxy = TestProxy::new(&Authority::new(), "web", snapshot);
    proxy.enable_tracing();
    let (queue, receiver) = SpanQueue::new(&proxy.metrics);
    for _ in 0..spans {
        queue.push(Span::default());
    }
    proxy.tasks.stopping().cancel();
    let exporter = SpanExporter::new(proxy.shared.clone(), Locality::default(), Arc::default());
    let exporting = timeout(TEST_TIMEOUT, exporter.export_all(receiver));
    exporting.await.unwrap();
    proxy
}

#[tokio::test]
async fn shutdown_flushes_batches_that_are_neither_traced_nor_counted_as_traffic() {
    let (address, mut exports) = collector(0, 0);
    let proxy = export(address, Protocol::Grpc, MAX_BATCH_SPANS + 1).await;
    for size in [MAX_BATCH_SPANS, 1] {
        let (headers, message) = exports.try_recv().unwrap();
        assert_eq!(headers["traceparent"], EXPORT_TRACEPARENT);
        let batch = &message.resource_spans[0];
        let resource = batch.resource.as_ref().unwrap();
        assert_eq!(resource.attributes[0].key, "service.name");
        assert_eq!(batch.scope_spans[0].spans.len(), size);
    }
    let exported = proxy.count("maille_trace_spans_total", &["exported"]);
    assert_eq!(exported, (MAX_BATCH_SPANS + 1) as f64);
    assert_eq!(proxy.count("maille_requests_total", &[]), 0.0);
    assert!(proxy.metrics.loads().take().is_empty());
    assert!(proxy.take_spans().is_empty());
}

#[tokio::test]
async fn failed_export_is_counted_and_logged_with_its_reason() {
    let check = async |address: SocketAddr, protocol: Protocol, failed: f64, reason: &str| {
        let log = LogCapture::new(Level::WARN);
        let proxy = export(address, protocol, 3).await;
        let count = |outcome: &str| proxy.count("maille_trace_spans_total", &[outcome]);
        assert_eq!([count("failed"), count("exported")], [failed, 3.0 - failed]);
        assert!(log.text().contains(reason), "{}", log.text());
    };
    check(free_address(), Protocol::Grpc, 3.0, "cannot connect").await;
    check(free_address(), Protocol::Tcp, 3.0, "the port is opaque").await;
    check(collector(8, 0).0, Protocol::Grpc, 3.0, "gRPC status 8").await;
    check(collector(0, 2).0, Protocol::Grpc, 2.0, "too old").await;
}

#[tokio::test]
async fn an_unavailable_collector_gets_the_batch_again() {
    let (address, mut exports) = collector(14, 0);
    let snapshot = client_snapshot(
        free_address(),
        Protocol::Grpc,
        vec![endpoint(address, None)],
    );
    let proxy = TestProxy::new(&Authority::new(), "web", snapshot);
    proxy.enable_tracing();
    let exporter = SpanExporter::new(proxy.shared.clone(), Locality::default(), Arc::default());
    let receiving = async {
        [
            exports.recv().await.unwrap().1,
            exports.recv().await.unwrap().1,
        ]
    };
    tokio::select! {
        () = exporter.export_batch(vec![Span::default()]) => panic!("the batch was discarded"),
        [first, second] = receiving => assert_eq!(first, second),
    }
}

#[tokio::test]
async fn an_exhausted_collector_is_retried_only_if_it_names_a_delay() {
    // A `google.rpc.Status` with the code 8, and a `RetryInfo` of 7 s.
    const DETAILS: &str =
        "CAgaMAoodHlwZS5nb29nbGVhcGlzLmNvbS9nb29nbGUucnBjLlJldHJ5SW5mbxIECgIIBw==";
    let check = async |status: u32, details: &str, expected: Option<u64>| {
        let response = Response::builder()
            .header("grpc-status", status)
            .header("grpc-status-details-bin", details);
        let response = response.body(proxy_wire::http::Body::full(Bytes::new()));
        let config = tracing_config();
        let error = otlp::read_response(&config, response.unwrap())
            .await
            .unwrap_err();
        let delay = error.is_transient().then(|| error.retry_after().as_secs());
        assert_eq!(delay, expected, "{status} {details}");
    };
    check(8, DETAILS, Some(7)).await;
    check(8, DETAILS.trim_end_matches('='), Some(7)).await;
    check(8, "CAg", None).await;
    check(8, "not base64", None).await;
    check(14, DETAILS, Some(7)).await;
    check(3, DETAILS, None).await;
}
