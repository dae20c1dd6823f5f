//! One connection of a client, over any transport: its protocol, then its requests or its bytes.

use super::port::PortView;
use super::request::{Caller, ToPort};
use crate::detect::Detected;
use crate::detect_io::open;
use crate::metrics::Direction;
use crate::snapshot::Protocol;
use crate::tcp::{Stream, relay};
use crate::transport;
use std::sync::Arc;
use std::time::Duration;

/// Detects the protocol, unless the port is declared opaque, and serves the connection.
///
/// HTTP is served as HTTP even if the client's proxy calls it opaque. Otherwise a peer could bypass
/// the rules for requests, or forge its identity header.
pub(super) async fn serve(
    caller: &Arc<Caller>,
    view: &PortView,
    mut client: Stream,
    head_start: Duration,
) {
    let opening = if matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls) {
        Detected::Opaque.into()
    } else {
        let head_start = view.head_start(head_start);
        match open(&mut client, head_start, async || view.connect().await).await {
            Ok(opening) => opening,
            Err(error) => {
                caller.turned_away(view, &error);
                return client.reset();
            }
        }
    };
    let shared = &caller.inbound.shared;
    let metrics = &shared.metrics;
    metrics.detected(Direction::Inbound, opening.detected.name());
    let handler = ToPort {
        caller: caller.clone(),
        port: view.port,
        pooled: false,
    };
    match opening.detected {
        Detected::Http1 => shared.serve_http1(client, caller.lapses(), handler).await,
        Detected::Http2 => {
            let kind = match caller.peer {
                Some(_) => transport::Client::Workload,
                None => transport::Client::Unknown,
            };
            let serving = shared.serve_http2(client, kind, caller.lapses(), handler);
            serving.await;
        }
        Detected::Tls | Detected::Opaque if caller.keeps_out(view, client.buffered()) => {
            client.reset();
        }
        Detected::Tls | Detected::Opaque => forward(caller, view, client, opening.upstream).await,
    }
}

/// Relays opaque bytes to the application, over `application` if that is connected already.
pub(super) async fn forward(
    caller: &Caller,
    view: &PortView,
    mut client: Stream,
    application: Option<Stream>,
) {
    let application = match application {
        Some(application) => application,
        None => match view.connect().await {
            Ok(application) => application,
            Err(error) => {
                caller.turned_away(view, &error);
                return client.reset();
            }
        },
    };
    let opaque = caller.opaque(view);
    let revoked = no_longer_allowed(caller, view.port);
    let ended = relay(
        client,
        application,
        view.first_line(),
        opaque.metrics(),
        revoked,
    )
    .await;
    opaque.ended(caller, view, ended);
}

/// Completes when the current policy denies the connection.
async fn no_longer_allowed(caller: &Caller, port: u16) {
    let mut snapshots = caller.inbound.shared.directory.snapshots().clone();
    while snapshots.changed().await.is_ok() {
        snapshots.borrow_and_update();
        if caller.view(port).is_none_or(|view| !view.still_allows()) {
            return;
        }
    }
    // The policy can no longer change.
    std::future::pending().await
}
