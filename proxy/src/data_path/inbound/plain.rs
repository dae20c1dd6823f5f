//! Inbound plaintext connections from outside the mesh, redirected from an application port.

use super::port::PortView;
use super::request::InboundCaller;
use super::{ConnectionAddrs, Inbound, connection};
use crate::model::snapshot::{MtlsMode, Protocol};
use crate::protocol::detect::{HEAD_START, wait_for_data};
use crate::protocol::tcp::Stream;
use crate::telemetry::metrics::Direction;
use crate::telemetry::record::EndReason;
use crate::util::net;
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
    let caller = InboundCaller::new(inbound, ConnectionAddrs::new(client, original.ip()), None);
    let shared = &caller.inbound.shared;
    let Some(view) = caller.view(original.port()) else {
        shared.record_rejection(Direction::Inbound, "", "not_told_yet");
        return net::reset(socket);
    };
    if view.policy.mtls == MtlsMode::Strict {
        reject_plaintext(&caller, &view);
        return net::reset(socket);
    }
    let mut stream = Stream::new(socket);
    let awaits_client = !matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls)
        && view.head_start(HEAD_START).is_none();
    if !awaits_client || wait_for_data(&mut stream, &shared.drain).await {
        connection::serve(&caller, &view, stream, HEAD_START).await;
    }
}

/// Records a rejection on a strict mTLS port. No byte is read and the client sees only a reset, so
/// the log gives the reason.
fn reject_plaintext(caller: &InboundCaller, view: &PortView) {
    // This counts the denial.
    view.allows(None);
    let mut recorder = caller.record_connection(view);
    recorder.record.reason = Some(EndReason::Plaintext);
    let throttle = &caller.inbound.settings.log_throttle;
    if throttle.should_log(view.log_key(), Instant::now()) {
        tracing::info!(
            service = &*view.service,
            client = %caller.addrs.client,
            "rejected a plaintext connection because `mtls` is strict; give the client a sidecar, or allow plaintext with an override in MeshSettings"
        );
    }
}
