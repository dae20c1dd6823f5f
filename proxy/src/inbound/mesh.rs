//! A connection of a peer: mutual TLS, then `maille/1`; what others speak goes to `foreign`.

use super::request::Caller;
use super::{ANOTHER_WORKLOAD, Ends, Inbound, connection, interop};
use crate::http::{
    Arrival, Asked, Body, Failure, HeadReservation, Kind, Recipient, answer, arrive, respond_with,
};
use crate::metrics::Direction;
use crate::snapshot::Protocol;
use crate::tcp;
use crate::tls::{self, Accepted, Form, Greeting, Mesh, Revision, TlsError};
use crate::transport::{self, Receive, Stream, Tunnel};
use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::SendResponse;
use http::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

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
    let (peer, revision) = ((peer, tls::valid_for(state)), Revision::of(state));
    let caller = Caller::new(inbound, ends, Some(peer));
    match (form, port) {
        (Form::Native, _) => {}
        // Boxed: what peers mostly speak must not take its room.
        (form, Some(port)) if caller.inbound.serves(port) => {
            let stream = tcp::Stream::new(TlsStream::Server(tls));
            return Box::pin(interop::serve(caller, stream, form, port)).await;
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
    let (client, work) = (transport::Client::Proxy(revision), shared.drain.work());
    let ended = transport::serve(
        tls,
        client,
        shared.limits,
        work,
        caller.lapses(),
        |stream| serve_stream(&caller, revision, stream),
    );
    if let Err(error) = ended.await {
        tracing::debug!(%error, "peer connection closed");
    }
}

async fn serve_stream(caller: &Arc<Caller>, revision: Revision, stream: Stream) {
    let (mut parts, body) = stream.request.into_parts();
    let arrival = arrive(&mut parts, stream.pings);
    let (respond, recipient) = (stream.respond, Recipient::sidecar(revision, &parts));
    let Some(Arrival { port, kind }) = arrival else {
        return reject(respond, recipient, Failure::BadRequest, Asked::default()).await;
    };
    let shared = &caller.inbound.shared;
    // The peer has verified the certificate of another workload than the one that has this port.
    if !caller.inbound.serves(port) {
        tracing::debug!(
            port,
            "peer requested a port that this workload does not declare"
        );
        let metrics = &shared.metrics;
        metrics.error(Direction::Inbound, "", ANOTHER_WORKLOAD);
        return reject(respond, recipient, Failure::Denied, Asked::default()).await;
    }
    if kind == Kind::Tcp {
        // Boxed, so that requests need no space for it.
        return Box::pin(serve_tunnel(caller, port, body, respond, recipient)).await;
    }
    let request = Request::from_parts(parts, Body::http2(body));
    match HeadReservation::for_http2(request.uri(), request.headers(), &shared.limits) {
        Ok(reservation) => {
            let handle = |request| {
                let answering = caller.answer_peer(port, request);
                answering.inspect(move |_| drop(reservation))
            };
            answer(respond, recipient, request, handle).await;
        }
        Err(failure) => {
            caller.count_rejection(port, failure);
            reject(respond, recipient, failure, Asked::of(&request)).await;
        }
    }
}

async fn reject(respond: SendResponse<Bytes>, to: Recipient, failure: Failure, asked: Asked) {
    respond_with(respond, to, failure.response(asked)).await;
}

/// Serves a CONNECT stream. On an opaque port the application is connected first, so that the
/// client's sidecar can try another endpoint if that fails.
async fn serve_tunnel(
    caller: &Arc<Caller>,
    port: u16,
    body: Receive,
    mut respond: SendResponse<Bytes>,
    recipient: Recipient,
) {
    let Some(view) = caller.view(port) else {
        return reject(respond, recipient, Failure::Refused, Asked::default()).await;
    };
    let mut application = None;
    if matches!(view.policy.protocol, Protocol::Tcp | Protocol::Tls) {
        match view.connect().await {
            Ok(connected) => application = Some(connected),
            Err(error) => {
                caller.turned_away(&view, &error);
                let failure = error.failure().unwrap_or(Failure::Reset);
                return reject(respond, recipient, failure, Asked::default()).await;
            }
        }
    }
    let mut accepted = Response::new(());
    accepted
        .headers_mut()
        .insert(transport::FORM, transport::TCP);
    let Ok(send) = respond.send_response(accepted, false) else {
        return;
    };
    let client = tcp::Stream::new(Tunnel::new(send, body, None));
    if application.is_some() {
        connection::forward(caller, &view, client, application).await;
    } else {
        // The client's sidecar has already waited for it to send first.
        connection::serve(caller, &view, client, Duration::ZERO).await;
    }
}
