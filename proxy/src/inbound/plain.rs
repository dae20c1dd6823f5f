//! A connection from outside the mesh, redirected from an application's port.

use super::port::PortView;
use super::request::Caller;
use super::{Ends, Inbound, connection};
use crate::detect_io::{HEAD_START, speaks};
use crate::http::Failure;
use crate::metrics::Direction;
use crate::net;
use crate::snapshot::{Mtls, Protocol};
use crate::tcp::Stream;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::Instant;

pub(super) async fn serve(
    inbound: Arc<Inbound>,
    socket: TcpStream,
    client: SocketAddr,
    original: SocketAddr,
) {
    let caller = Caller::new(inbound, Ends::new(client, original.ip()), None);
    let shared = &caller.inbound.shared;
    let Some(view) = caller.view(original.port()) else {
        shared.metrics.error(Direction::Inbound, "", "not_told_yet");
        return net::reset(socket);
    };
    if view.policy.mtls == Mtls::Strict {
        refuse(&caller, &view);
        return net::reset(socket);
    }
    let mut stream = Stream::new(socket);
    let awaits_client = !matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls)
        && view.head_start(HEAD_START).is_none();
    if !awaits_client || speaks(&mut stream, &shared.drain).await {
        connection::serve(&caller, &view, stream, HEAD_START).await;
    }
}

/// Only peers may call the port. Not one byte is read, and the client sees a reset and nothing else, so the log says why.
fn refuse(caller: &Caller, view: &PortView) {
    // Counted as a denial.
    view.allows(None);
    let metrics = &caller.inbound.shared.metrics;
    metrics.error(Direction::Inbound, &view.service, "plaintext");
    caller.log_refused(view, Failure::Denied);
    let refused = &caller.inbound.settings.refused;
    if refused.due(view.named(), Instant::now()) {
        tracing::info!(
            service = &*view.service,
            client = %caller.ends.client,
            "rejected a plaintext connection because `mtls` is strict; give the client a sidecar, or allow plaintext with an override in MeshSettings"
        );
    }
}
