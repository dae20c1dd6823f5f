//! A connection of an Envoy or a gRPC application over mutual TLS: plain HTTP, or the bytes of one
//! opaque connection. SNI names the target port.

use super::connection;
use super::request::{Caller, ToPort};
use crate::metrics::Direction;
use crate::tcp::Stream;
use crate::tls::Form;
use crate::transport;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn serve(caller: Arc<Caller>, stream: Stream, form: Form, port: u16) {
    let shared = &caller.inbound.shared;
    let handler = ToPort {
        caller: caller.clone(),
        port,
        // An Envoy sends the requests of all its clients over a few connections.
        pooled: true,
    };
    match form {
        Form::Http1 => shared.serve_http1(stream, caller.lapses(), handler).await,
        Form::Http2 | Form::Native => {
            let client = transport::Client::Workload;
            let serving = shared.serve_http2(stream, client, caller.lapses(), handler);
            serving.await;
        }
        Form::Opaque => match caller.view(port) {
            // The client's own proxy has already waited for it to send first.
            Some(view) => connection::serve(&caller, &view, stream, Duration::ZERO).await,
            None => shared.metrics.error(Direction::Inbound, "", "not_told_yet"),
        },
    }
}
