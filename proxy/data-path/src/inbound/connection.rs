//! Serves one inbound connection over any transport: detects the protocol, then proxies HTTP or
//! bytes.

use super::opaque::relay_reason;
use super::port::PortView;
use super::request::{InboundCaller, PortHandler};
use proxy_core::telemetry::metrics::Direction;
use proxy_rules::snapshot::Protocol;
use proxy_wire::detect::{DetectedProtocol, Detection, detect_protocol};
use proxy_wire::tcp::{Stream, relay};
use proxy_wire::transport;
use std::sync::Arc;
use std::time::Duration;

/// Detects the protocol, unless the port is declared opaque, and serves the connection.
///
/// HTTP is served as HTTP even if the client's proxy calls it opaque. Otherwise a peer could bypass
/// the rules for requests, or forge its identity header.
pub(super) async fn serve(
    caller: &Arc<InboundCaller>,
    view: &PortView,
    mut client: Stream,
    head_start: Duration,
) {
    match detect(caller, view, &mut client, head_start).await {
        Some(detection) => serve_detected(caller, view, client, detection).await,
        None => client.reset(),
    }
}

/// Detects the protocol. Returns `None` for a connection that is rejected meanwhile.
pub(super) async fn detect(
    caller: &InboundCaller,
    view: &PortView,
    client: &mut Stream,
    head_start: Duration,
) -> Option<Detection> {
    if matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls) {
        return Some(DetectedProtocol::Opaque.into());
    }
    let head_start = view.head_start(head_start);
    let detection = detect_protocol(client, head_start, async || view.connect().await).await;
    detection
        .inspect_err(|error| caller.record_rejection(view, error))
        .ok()
}

/// Serves a connection whose protocol is known.
pub(super) async fn serve_detected(
    caller: &Arc<InboundCaller>,
    view: &PortView,
    mut client: Stream,
    detection: Detection,
) {
    let shared = &caller.inbound.shared;
    let metrics = &shared.metrics;
    metrics.detected(Direction::Inbound, detection.detected.name());
    let handler = PortHandler {
        caller: caller.clone(),
        port: view.port,
        pooled: false,
    };
    match detection.detected {
        DetectedProtocol::Http1 => {
            shared
                .serve_http1(client, caller.cert_expired(), handler)
                .await
        }
        DetectedProtocol::Http2 => {
            let kind = match caller.peer {
                Some(_) => transport::ClientKind::Workload,
                None => transport::ClientKind::Unknown,
            };
            let serving = shared.serve_http2(client, kind, caller.cert_expired(), handler);
            serving.await;
        }
        DetectedProtocol::Tls | DetectedProtocol::Opaque
            if caller.reject_non_http(view, client.buffered()) =>
        {
            client.reset();
        }
        DetectedProtocol::Tls | DetectedProtocol::Opaque => {
            forward(caller, view, client, detection.upstream).await
        }
    }
}

/// Relays opaque bytes to the application, over `application` if that is connected already.
pub(super) async fn forward(
    caller: &InboundCaller,
    view: &PortView,
    mut client: Stream,
    application: Option<Stream>,
) {
    let application = match application {
        Some(application) => application,
        None => match view.connect().await {
            Ok(application) => application,
            Err(error) => {
                caller.record_rejection(view, &error);
                return client.reset();
            }
        },
    };
    let mut recorder = caller.record_connection(view);
    recorder.record.attempts = 1;
    view.record_connection_verdict(&mut recorder.record);
    let open = recorder.open(&caller.inbound.shared.metrics);
    let first_line = view.first_line(&caller.inbound.shared.limiter);
    let revoked = wait_until_denied(caller, view.port);
    if let Err(error) = relay(client, application, first_line, &open.metrics, revoked).await {
        tracing::debug!(%error, "opaque connection failed");
        recorder.record.reason = relay_reason(&error);
    }
}

async fn wait_until_denied(caller: &InboundCaller, port: u16) {
    let mut snapshots = caller.inbound.shared.resolver.snapshots().clone();
    while snapshots.changed().await.is_ok() {
        snapshots.borrow_and_update();
        if caller.view(port).is_none_or(|view| !view.may_stay_open()) {
            return;
        }
    }
    // The policy can no longer change.
    std::future::pending().await
}
