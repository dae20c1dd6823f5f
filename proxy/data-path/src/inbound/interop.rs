//! Inbound mTLS from Envoy or a proxyless gRPC application: plain HTTP, or the bytes of one opaque
//! connection. SNI names the target port.

use super::connection;
use super::request::{InboundCaller, PortHandler};
use proxy_core::telemetry::metrics::Direction;
use proxy_wire::tcp::Stream;
use proxy_wire::tls::Alpn;
use proxy_wire::transport;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn serve(caller: Arc<InboundCaller>, stream: Stream, alpn: Alpn, port: u16) {
    let shared = &caller.inbound.shared;
    let handler = PortHandler {
        caller: caller.clone(),
        port,
        // An Envoy sends the requests of all its clients over a few connections.
        pooled: true,
    };
    match alpn {
        Alpn::Http1 => {
            shared
                .serve_http1(stream, caller.cert_expired(), handler)
                .await
        }
        Alpn::Http2 | Alpn::Native => {
            let client = transport::ClientKind::Workload;
            let serving = shared.serve_http2(stream, client, caller.cert_expired(), handler);
            serving.await;
        }
        Alpn::Opaque => match caller.view(port) {
            // The client's own proxy has already waited for it to send first.
            Some(view) => connection::serve(&caller, &view, stream, Duration::ZERO).await,
            None => shared.record_rejection(Direction::Inbound, "", "not_told_yet"),
        },
    }
}
