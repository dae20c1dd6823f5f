//! Inbound mTLS from peers. Serves `maille/1`, and passes other protocols to `interop`.

use super::port::PortView;
use super::request::InboundCaller;
use super::{ANOTHER_WORKLOAD, ConnectionAddrs, Inbound, WRONG_PORT, connection, egress, interop};
use http::{Request, Response};
use maille_process::logging::error_chain;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::util::memory;
use proxy_rules::snapshot::Protocol;
use proxy_wire::http::{
    Body, Failure, HeadReservation, Recipient, ResponseStyle, StreamInfo, StreamKind, StreamTarget,
    failure_response, restore_request, send_final_response, serve_request,
};
use proxy_wire::tcp;
use proxy_wire::tls;
use proxy_wire::tls::{AbortableSocket, AcceptedTls, Alpn, PendingHandshake, TlsContext, TlsError};
use proxy_wire::transport;
use proxy_wire::transport::{RecvBody, Responder, ServerStream, Tunnel};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsStream;

pub(super) async fn serve(inbound: Arc<Inbound>, stream: AbortableSocket, addrs: ConnectionAddrs) {
    let Some(tls_context) = current_tls_context(&inbound) else {
        return;
    };
    let accepted = tls_context.accept(stream).await;
    serve_accepted(inbound, accepted, addrs).await;
}

/// Serves a peer whose ClientHello has already been read to select this workload.
pub(super) async fn serve_after_hello(
    inbound: Arc<Inbound>,
    hello: PendingHandshake,
    addrs: ConnectionAddrs,
) {
    let Some(tls_context) = current_tls_context(&inbound) else {
        return;
    };
    let accepted = tls_context.finish_accept(hello).await;
    serve_accepted(inbound, accepted, addrs).await;
}

fn current_tls_context(inbound: &Inbound) -> Option<Arc<TlsContext>> {
    let tls_context = inbound.shared.tls_context.borrow().clone();
    if tls_context.is_none() {
        let shared = &inbound.shared;
        shared.record_rejection(Direction::Inbound, "", "no_certificate");
    }
    tls_context
}

async fn serve_accepted(
    inbound: Arc<Inbound>,
    accepted: Result<AcceptedTls, TlsError>,
    addrs: ConnectionAddrs,
) {
    let shared = inbound.shared.clone();
    let AcceptedTls {
        mut tls,
        peer,
        alpn,
        port,
    } = match accepted {
        Ok(accepted) => accepted,
        Err(error) => {
            tracing::debug!(error = error_chain(&error), "rejected a peer connection");
            return shared.metrics.handshake("server", "failed");
        }
    };
    let state = tls.get_ref().1;
    shared.metrics.handshake(
        "server",
        if tls::resumed(state) {
            "resumed"
        } else {
            "full"
        },
    );
    let peer = (peer, tls::valid_for(state));
    let caller = InboundCaller::new(inbound, addrs, Some(peer));
    match (alpn, port) {
        (Alpn::Native, _) => {}
        (_, Some(port)) if !caller.reaches(port) => {
            return shared.record_rejection(Direction::Inbound, "", WRONG_PORT);
        }
        // Boxed, so that the common `maille/1` case needs no space for it.
        (alpn, Some(port)) if caller.inbound.serves_port(port) => {
            let stream = tcp::Stream::new(TlsStream::Server(tls));
            return Box::pin(interop::serve(caller, stream, alpn, port)).await;
        }
        (_, Some(_)) => {
            return shared.record_rejection(Direction::Inbound, "", ANOTHER_WORKLOAD);
        }
        (_, None) => {
            return shared.record_rejection(Direction::Inbound, "", "no_target_port");
        }
    }
    let work = shared.drain.guard();
    let (socket, session) = tls.get_mut();
    let path = transport::TcpPath::tune(socket, session);
    let serving = transport::serve(
        tls,
        path,
        transport::ClientKind::Proxy,
        shared.limits,
        work,
        caller.cert_expired(),
        // Boxed, because the set of streams would copy the large future several times.
        |stream| Box::pin(serve_stream(&caller, stream)),
    );
    if let Err(error) = serving.await {
        tracing::debug!(%error, "peer connection closed");
    }
}

async fn serve_stream(caller: &Arc<InboundCaller>, stream: ServerStream) {
    let (mut parts, body) = stream.request.into_parts();
    let info = restore_request(&mut parts, stream.pings);
    let (mut respond, recipient) = (stream.respond, Recipient::sidecar(&parts));
    let Some(StreamInfo { target, kind }) = info else {
        return reject(respond, recipient, Failure::BadRequest).await;
    };
    let shared = &caller.inbound.shared;
    let view = match &target {
        StreamTarget::Port(port) => match check_port(caller, *port) {
            Ok(()) => caller.view(*port),
            Err(failure) => return reject(respond, recipient, failure).await,
        },
        StreamTarget::Egress(target) => caller.egress_view(&target.cluster),
    };
    if memory::is_full() && view.as_ref().is_none_or(|view| !view.stalls.has_room()) {
        caller.count_rejection(view.as_deref(), Failure::OutOfCapacity);
        // The client's sidecar then tries another endpoint.
        return respond.stream.send_reset(h2::Reason::REFUSED_STREAM);
    }
    if kind == StreamKind::Tcp {
        let Some(view) = view else {
            return reject(respond, recipient, Failure::Refused).await;
        };
        let tunnel = PendingTunnel {
            body,
            respond,
            recipient,
        };
        // Boxed, so that requests need no space for them.
        return match target {
            StreamTarget::Port(_) => Box::pin(serve_tunnel(caller, view, tunnel)).await,
            StreamTarget::Egress(target) => {
                Box::pin(egress::serve_tunnel(caller, view, *target, tunnel)).await;
            }
        };
    }
    let request = Box::new(Request::from_parts(parts, Body::http2(body)));
    match HeadReservation::for_http2(request.uri(), request.headers(), &shared.limits) {
        Ok(reservation) => {
            let handle = |request| async move {
                let _reservation = reservation;
                caller.respond_to_peer(view, request).await
            };
            serve_request(respond, recipient, request, handle).await;
        }
        Err(failure) => {
            caller.count_rejection(view.as_deref(), failure);
            let response = failure_response(failure, ResponseStyle::from_request(&request));
            send_final_response(respond, recipient, response).await;
        }
    }
}

/// Fails unless the peer may ask for a port.
fn check_port(caller: &InboundCaller, port: u16) -> Result<(), Failure> {
    let shared = &caller.inbound.shared;
    // The peer verified this workload's certificate, but the port does not belong to this workload.
    if !caller.inbound.serves_port(port) {
        tracing::debug!(
            port,
            "peer requested a port that this workload does not declare"
        );
        shared.record_rejection(Direction::Inbound, "", ANOTHER_WORKLOAD);
        return Err(Failure::Denied);
    }
    if !caller.reaches(port) {
        shared.record_rejection(Direction::Inbound, "", WRONG_PORT);
        // Another endpoint may still accept this client.
        return Err(Failure::Refused);
    }
    Ok(())
}

async fn reject(respond: Responder, recipient: Recipient, failure: Failure) {
    let response = failure_response(failure, ResponseStyle::default());
    send_final_response(respond, recipient, response).await;
}

/// A CONNECT stream that has no response yet.
pub(super) struct PendingTunnel {
    body: RecvBody,
    respond: Responder,
    recipient: Recipient,
}

impl PendingTunnel {
    pub(super) async fn reject(self, failure: Failure) {
        reject(self.respond, self.recipient, failure).await;
    }

    /// Returns `None` if the peer has reset the stream.
    pub(super) fn accept(mut self, view: &PortView) -> Option<tcp::Stream> {
        let mut accepted = Response::new(());
        accepted
            .headers_mut()
            .insert(transport::FORM, transport::TCP);
        let send = self.respond.stream.send_response(accepted, false).ok()?;
        let mut client = tcp::Stream::new(Tunnel::new(send, self.body, None));
        client.charge_stalls(&view.stalls);
        Some(client)
    }
}

/// Serves a CONNECT stream. On an opaque port the application is connected first, so that the
/// client's sidecar can try another endpoint if that fails.
async fn serve_tunnel(caller: &Arc<InboundCaller>, view: Arc<PortView>, tunnel: PendingTunnel) {
    let mut application = None;
    if matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls) {
        match view.connect().await {
            Ok(connected) => application = Some(connected),
            Err(error) => {
                caller.record_rejection(&view, &error);
                return tunnel
                    .reject(error.failure().unwrap_or(Failure::Reset))
                    .await;
            }
        }
    }
    let Some(client) = tunnel.accept(&view) else {
        return;
    };
    if application.is_some() {
        connection::forward(caller, &view, client, application).await;
    } else {
        // The client's sidecar has already waited for it to send first.
        connection::serve(caller, &view, client, Duration::ZERO).await;
    }
}
