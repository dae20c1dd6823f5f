//! A connection of a peer: mutual TLS, then `maille/1`; what others speak goes to `foreign`.

use super::foreign;
use super::port::PortView;
use super::request::{Caller, ToPort};
use super::{ANOTHER_WORKLOAD, Ends, Inbound};
use crate::detect::Detected;
use crate::http::{
    Arrival, Asked, Body, Failure, Interim, Kind, answer, arrive, serve_http1_until,
    serve_http2_until,
};
use crate::metrics::Direction;
use crate::net::Prefixed;
use crate::opening::{Opening, open};
use crate::snapshot::Protocol;
use crate::tcp::{Upstream, relay_in};
use crate::tls::{self, Accepted, Form, Greeting, Mesh, TlsError};
use crate::wire::{self, Receive, Stream, Tunnel};
use bytes::Bytes;
use h2::Reason;
use h2::server::SendResponse;
use http::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

pub(super) async fn serve(inbound: Arc<Inbound>, stream: TcpStream, ends: Ends) {
    let Some(mesh) = certificate(&inbound) else {
        return;
    };
    let accepted = mesh.accept(stream).await;
    serve_accepted(inbound, accepted, ends).await;
}

/// The same for a peer whose first words have chosen this workload.
pub(super) async fn serve_greeted(inbound: Arc<Inbound>, greeting: Greeting, ends: Ends) {
    let Some(mesh) = certificate(&inbound) else {
        return;
    };
    let accepted = mesh.answer(greeting).await;
    serve_accepted(inbound, accepted, ends).await;
}

fn certificate(inbound: &Inbound) -> Option<Arc<Mesh>> {
    let mesh = inbound.shared.mesh.borrow().clone();
    if mesh.is_none() {
        let metrics = &inbound.shared.metrics;
        metrics.error(Direction::Inbound, "", "no_certificate");
    }
    mesh
}

async fn serve_accepted(inbound: Arc<Inbound>, accepted: Result<Accepted, TlsError>, ends: Ends) {
    let shared = inbound.shared.clone();
    let Accepted {
        tls,
        peer,
        form,
        port,
    } = match accepted {
        Ok(accepted) => accepted,
        Err(error) => {
            tracing::debug!(%error, "rejected a peer connection");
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
    let caller = Caller::new(inbound, ends, Some(peer));
    match (form, port) {
        (Form::Native, _) => {}
        // Boxed: what peers mostly speak must not take its room.
        (form, Some(port)) if caller.inbound.serves(port) => {
            return Box::pin(foreign::serve(caller, tls, form, port)).await;
        }
        (_, Some(_)) => {
            return shared
                .metrics
                .error(Direction::Inbound, "", ANOTHER_WORKLOAD);
        }
        (_, None) => {
            return shared
                .metrics
                .error(Direction::Inbound, "", "no_target_port");
        }
    }
    let (client, lapses) = (wire::Client::Workload, caller.lapses());
    let ended = wire::serve(tls, client, shared.drain.work(), lapses, |stream| {
        serve_stream(caller.clone(), stream)
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, "peer connection closed");
    }
}

async fn serve_stream(caller: Arc<Caller>, stream: Stream) {
    let (mut parts, body) = stream.request.into_parts();
    match arrive(&mut parts) {
        // The certificate was shown for another workload's port: whoever is meant has not been asked who it is.
        Some(Arrival { port, .. }) if !caller.inbound.serves(port) => {
            tracing::debug!(
                port,
                "peer requested a port that this workload does not declare"
            );
            let metrics = &caller.inbound.shared.metrics;
            metrics.error(Direction::Inbound, "", ANOTHER_WORKLOAD);
            answer(stream.respond, None, refused(Failure::Denied)).await;
        }
        Some(Arrival {
            port,
            kind: Kind::Http,
        }) => {
            let interim = Interim::wanted(&mut parts);
            let request = Request::from_parts(parts, Body::http2(body));
            answer(stream.respond, interim, caller.answer_peer(port, request)).await;
        }
        Some(Arrival {
            port,
            kind: Kind::Tcp,
        }) => serve_tunnel(caller, port, body, stream.respond).await,
        None => {
            answer(stream.respond, None, refused(Failure::BadRequest)).await;
        }
    }
}

async fn refused(failure: Failure) -> Result<Response<Body>, Reason> {
    Ok(failure.response(Asked::default()))
}

/// Opaque bytes. What turns out to be HTTP, where the port may be that, is treated as HTTP: else a peer could walk around the
/// rules for requests, or forge who it is, by saying that its bytes are opaque.
async fn serve_tunnel(
    caller: Arc<Caller>,
    port: u16,
    body: Receive,
    mut respond: SendResponse<Bytes>,
) {
    let Some(view) = caller.view(port) else {
        return answer(respond, None, refused(Failure::Refused)).await;
    };
    let may_be_http = !matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls);
    let mut upstream = None;
    if !may_be_http {
        match view.connect().await {
            Ok(application) => upstream = Some(Upstream::Tcp(application)),
            Err(error) => {
                caller.turned_away(&view, &error);
                let failure = error.failure().unwrap_or(Failure::Reset);
                return answer(respond, None, refused(failure)).await;
            }
        }
    }
    let mut accepted = Response::new(());
    accepted.headers_mut().insert(wire::FORM, wire::TCP);
    let Ok(send) = respond.send_response(accepted, false) else {
        return;
    };
    let mut tunnel = Tunnel::new(send, body);
    let mut first = Bytes::new();
    if may_be_http {
        let connect = async || view.connect().await.map(Upstream::Tcp);
        match open(&mut tunnel, view.head_start(Duration::ZERO), connect).await {
            Ok(opening) => match http_or_rest(&caller, port, tunnel, opening).await {
                Some((mut rest, opening)) => {
                    if caller.keeps_out(&view, &opening.first) {
                        return rest.send.reset();
                    }
                    tunnel = rest;
                    first = opening.first.freeze();
                    upstream = opening.upstream;
                }
                None => return,
            },
            Err(error) => {
                caller.turned_away(&view, &error);
                return tunnel.send.reset();
            }
        }
    }
    relay_tunnel(&caller, &view, tunnel, first, upstream).await;
}

/// Serves HTTP, or gives back what is not.
async fn http_or_rest(
    caller: &Arc<Caller>,
    port: u16,
    tunnel: Tunnel,
    opening: Opening,
) -> Option<(Tunnel, Opening)> {
    let shared = &caller.inbound.shared;
    shared
        .metrics
        .detected(Direction::Inbound, opening.detected.name());
    let handler = ToPort {
        caller: caller.clone(),
        port,
        pooled: false,
    };
    match opening.detected {
        Detected::Http1 => {
            let io = Prefixed::new(opening.first.freeze(), tunnel);
            let (work, tasks) = (shared.drain.work(), shared.tasks.clone());
            serve_http1_until(io, work, tasks, caller.lapses(), handler).await;
            None
        }
        Detected::Http2 => {
            let io = Prefixed::new(opening.first.freeze(), tunnel);
            serve_http2_until(io, shared.drain.work(), caller.lapses(), handler).await;
            None
        }
        Detected::Tls | Detected::Opaque => Some((tunnel, opening)),
    }
}

async fn relay_tunnel(
    caller: &Arc<Caller>,
    view: &PortView,
    mut tunnel: Tunnel,
    first: Bytes,
    upstream: Option<Upstream>,
) {
    let application = match view.connected(upstream).await {
        Ok(application) => application,
        Err(error) => {
            caller.turned_away(view, &error);
            return tunnel.send.reset();
        }
    };
    let opaque = caller.opaque(view);
    let cut = no_longer_allowed(caller, view.port);
    let ended = relay_in(
        tunnel,
        first,
        view.first_line(),
        application,
        opaque.metrics(),
        cut,
    )
    .await;
    opaque.ended(caller, view, ended);
}

/// Ends when the policy that holds now refuses the connection.
pub(super) async fn no_longer_allowed(caller: &Caller, port: u16) {
    let mut snapshots = caller.inbound.shared.directory.snapshots().clone();
    loop {
        // No further snapshots can come: what holds now holds.
        if snapshots.changed().await.is_err() {
            return std::future::pending().await;
        }
        snapshots.borrow_and_update();
        if caller.view(port).is_none_or(|view| !view.still_allows()) {
            return;
        }
    }
}
