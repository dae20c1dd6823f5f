//! Inbound plaintext connections from outside the mesh, redirected from an application port.

use super::port::PortView;
use super::request::InboundCaller;
use super::{ConnectionAddrs, Inbound, KubeletProbes, connection, kubelet};
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::EndReason;
use proxy_core::util::net;
use proxy_rules::snapshot::{MtlsMode, Protocol};
use proxy_wire::detect::{DetectedProtocol, HEAD_START, detect, wait_for_data};
use proxy_wire::tcp::Stream;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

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
    let mut stream = Stream::new(socket);
    if let Some(probes) = caller.kubelet(view.port) {
        // Boxed, because few connections are the node's.
        match Box::pin(intercept_probe(&caller, probes, &view, stream)).await {
            Ok(()) => return,
            Err(other) => stream = other,
        }
    }
    if view.policy.mtls == MtlsMode::Strict {
        reject_plaintext(&caller, &view);
        return stream.reset();
    }
    let awaits_client = !matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls)
        && view.head_start(HEAD_START).is_none();
    if !awaits_client || wait_for_data(&mut stream, &shared.drain).await {
        connection::serve(&caller, &view, stream, HEAD_START).await;
    }
}

/// Serves a connection that can only be a probe, or else returns it. Where a port's requests are
/// authorized one by one, the request path finds the probes among them.
async fn intercept_probe(
    caller: &InboundCaller,
    probes: &Arc<KubeletProbes>,
    view: &PortView,
    mut stream: Stream,
) -> Result<(), Stream> {
    match timeout(kubelet::FIRST_BYTES_TIMEOUT, stream.read()).await {
        Ok(Ok(Some(bytes))) => stream.unread(bytes),
        // A TCP probe, which the rules let through only if the application listens.
        Ok(_) => return Ok(()),
        Err(_) => return Err(stream),
    }
    let is_opaque = matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls)
        || detect(stream.buffered()) == Some(DetectedProtocol::Tls);
    if view.policy.mtls == MtlsMode::Strict || (is_opaque && !view.still_allows()) {
        return kubelet::serve_probes(caller, probes.clone(), view.port, stream).await;
    }
    Err(stream)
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
