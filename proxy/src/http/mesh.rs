//! HTTP over HTTP/2 streams: `maille/1` between proxies, and plain HTTP/2 with an application.

use super::application::{DOUBTFUL, FromHttp2, repeatable};
use super::body::Body;
use super::failure::{Failure, Unserved};
use super::interim::{self, Interim};
use super::matching::is_target;
use super::upgrade::Upgrade;
use crate::supervise::Tasks;
use crate::wire::{self, DialError, Peer, StreamLease};
use bytes::Bytes;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use h2::ext::Protocol;
use http::header::{CONTENT_LENGTH, HOST, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// Connections that may turn out to be closing before one takes the request.
const LEASES: usize = 4;

/// What a stream of `maille/1` stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Opaque bytes.
    Tcp,
    /// An HTTP exchange.
    Http,
}

/// What a stream's head says.
#[derive(Debug)]
pub struct Arrival {
    /// The target port.
    pub port: u16,
    /// What it stands for.
    pub kind: Kind,
}

/// Sends a request on a stream to `peer`. `port` names the target of `maille/1`; without it the peer is an application.
/// `queue` is asked before the request waits for a connection; what it gives is held meanwhile. An application may end a connection that has
/// rested without a word: a request that may be sent twice then comes back with `Failure::Reset`.
pub async fn exchange<Q>(
    peer: &Arc<Peer>,
    limit: Duration,
    tasks: &Tasks,
    port: Option<&HeaderValue>,
    request: Request<Body>,
    queue: impl Fn() -> Result<Q, Failure>,
) -> Result<Response<Body>, Unserved> {
    // HTTP/2 has no form for it: the peer would break the stream off, and pass for broken itself.
    if !is_target(request.uri(), request.method()) {
        return Err(Failure::BadRequest.into());
    }
    let (lease, mut send) = match ready(peer, limit, queue).await {
        Ok(ready) => ready,
        Err(failure) => return Err(Unserved::Unsent(Box::new(request), failure)),
    };
    let doubtful = port.is_none()
        && lease.rested() >= DOUBTFUL
        && request.extensions().get::<Upgrade>().is_none();
    let spare = doubtful.then(|| repeatable(&request)).flatten();
    let spare = spare.map(Box::new);
    let (mut parts, body) = request.into_parts();
    let version = parts.version;
    let upgrade = parts.extensions.remove::<Upgrade>();
    let interim = parts.extensions.remove::<Interim>();
    let expects = interim::expects(&parts.headers);
    depart(&mut parts, port, upgrade.as_ref());
    let empty = body.is_end_stream();
    let sent = send.send_request(Request::from_parts(parts, ()), empty);
    let (mut response, stream) = match sent {
        Ok(sent) => sent,
        Err(error) => return Err(unserved(&error, spare)),
    };
    let early = match expects && !empty {
        true => interim::go_ahead(&mut response, interim.as_ref()).await,
        false => None,
    };
    let answered = match early {
        Some(answered) => answered,
        None if empty => response.await,
        None => {
            let sending = wire::Send::new(stream, body, Reason::CANCEL);
            with_body(response, sending, tasks).await
        }
    };
    let answered = match answered {
        Ok(answered) => answered,
        Err(error) => return Err(unserved(&error, spare)),
    };
    Ok(finish(
        answered,
        lease,
        version,
        upgrade.as_ref(),
        port.is_some(),
    ))
}

/// Sends the body and waits for the response, whichever comes first. The body goes on after the response has begun, as
/// gRPC's streams do.
async fn with_body(
    mut response: ResponseFuture,
    mut sending: wire::Send<Body>,
    tasks: &Tasks,
) -> Result<Response<h2::RecvStream>, h2::Error> {
    let sent = |sent: Result<(), wire::SendError>| {
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot send the complete request body");
        }
    };
    let answered = tokio::select! {
        biased;
        answered = &mut response => answered,
        ended = &mut sending => {
            sent(ended);
            return response.await;
        }
    };
    if !sending.done() {
        tasks.spawn(async move { sent(sending.await) });
    }
    answered
}

/// A connection that takes one more stream.
async fn ready<Q>(
    peer: &Arc<Peer>,
    limit: Duration,
    queue: impl Fn() -> Result<Q, Failure>,
) -> Result<(StreamLease, SendRequest<Bytes>), Failure> {
    for _ in 0..LEASES {
        let lease = match peer.ready() {
            Some(lease) => lease,
            None => {
                let _held = queue()?;
                peer.lease(limit)
                    .await
                    .map_err(|error| unreachable(&error))?
            }
        };
        let mut send = lease.send();
        if poll_fn(|context| send.poll_ready(context)).await.is_ok() {
            return Ok((lease, send));
        }
        lease.close();
    }
    Err(Failure::Unseen)
}

/// As metrics and answers call it.
pub(super) fn unreachable(error: &DialError) -> Failure {
    match error {
        DialError::Tls { .. } | DialError::NoCertificate => Failure::Tls,
        // Another endpoint may have room.
        DialError::Full => Failure::Refused,
        DialError::Connect(_) | DialError::Http2 { .. } => {
            tracing::debug!(%error, "cannot connect to the endpoint");
            Failure::Connect
        }
    }
}

/// `spare` is the request once more, where it may be sent twice.
fn unserved(error: &h2::Error, spare: Option<Box<Request<Body>>>) -> Unserved {
    match spare {
        Some(spare) if error.is_io() => Unserved::Unsent(spare, Failure::Reset),
        _ => failed(error).into(),
    }
}

fn failed(error: &h2::Error) -> Failure {
    match error.reason() {
        Some(Reason::REFUSED_STREAM) => Failure::Refused,
        // Whoever ends a connection in order names the last stream that it has looked at; only later ones hear this (RFC 9113 §6.8).
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => Failure::Unseen,
        Some(reason) if u32::from(reason) == wire::UNSEEN => Failure::Unseen,
        _ => {
            tracing::debug!(%error, "request failed before the response");
            Failure::Reset
        }
    }
}

/// Puts the head into the form of the wire.
fn depart(parts: &mut Parts, port: Option<&HeaderValue>, upgrade: Option<&Upgrade>) {
    wire::forget_own(&mut parts.headers);
    if let Some(port) = port {
        parts.headers.insert(wire::PORT, port.clone());
        match parts.version {
            Version::HTTP_2 => drop(parts.headers.insert(wire::FORM, wire::HTTP_2)),
            Version::HTTP_10 => drop(parts.headers.insert(wire::FORM, wire::HTTP_10)),
            _ => {}
        }
    } else {
        name_authority(parts);
    }
    if upgrade.is_some() {
        // Some clients announce an empty body (Go's, with a POST), and HTTP/2 would hold the bytes of the new protocol to that.
        parts.headers.remove(CONTENT_LENGTH);
    }
    if let Some(Upgrade(Some(protocol))) = upgrade {
        let method = std::mem::replace(&mut parts.method, Method::CONNECT);
        if method != Method::GET
            && let Ok(method) = HeaderValue::try_from(method.as_str())
        {
            parts.headers.insert(wire::METHOD, method);
        }
        let protocol = protocol.to_str().unwrap_or_default();
        parts.extensions.insert(Protocol::from(protocol));
    }
    // h2 takes a target without an authority only from HTTP/1, whose `Host` stays a header on this wire.
    parts.version = Version::HTTP_11;
}

/// An HTTP/2 application expects `:authority` where HTTP/1 has `Host`.
fn name_authority(parts: &mut Parts) {
    if parts.uri.authority().is_some() {
        return;
    }
    let host = parts.headers.get(HOST).map(HeaderValue::as_bytes);
    let Some(authority) = host.and_then(|host| Authority::try_from(host).ok()) else {
        return;
    };
    let mut uri = std::mem::take(&mut parts.uri).into_parts();
    uri.scheme = Some(Scheme::HTTP);
    uri.authority = Some(authority);
    uri.path_and_query
        .get_or_insert_with(|| PathAndQuery::from_static("/"));
    if let Ok(uri) = Uri::from_parts(uri) {
        parts.uri = uri;
        parts.headers.remove(HOST);
    }
}

/// Restores the head. `native`: the answer came by `maille/1`.
fn finish(
    mut response: Response<h2::RecvStream>,
    lease: StreamLease,
    version: Version,
    upgrade: Option<&Upgrade>,
    native: bool,
) -> Response<Body> {
    *response.version_mut() = version;
    if let Some(Upgrade(Some(asked))) = upgrade
        && response.status() == StatusCode::OK
    {
        // A sidecar names what was agreed to; without that it is the 200 of an application that has declined. Any other server
        // has no such answer (RFC 8441 §5).
        let agreed = match native {
            true => response.headers_mut().remove(wire::UPGRADE),
            false => Some(asked.clone()),
        };
        if let Some(agreed) = agreed {
            response.headers_mut().insert(UPGRADE, agreed);
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        }
    }
    response.map(|stream| Body::http2_of(lease.receive(stream), lease))
}

/// Takes what the wire added from an accepted stream's head, and restores the head. None: it is not `maille/1`.
pub fn arrive(parts: &mut Parts) -> Option<Arrival> {
    let port = parts.headers.remove(wire::PORT)?;
    let port = port.to_str().ok()?.parse().ok().filter(|port| *port > 0)?;
    let form = parts.headers.remove(wire::FORM);
    let (version, kind) = match form.as_ref().map(HeaderValue::as_bytes) {
        None => (Version::HTTP_11, Kind::Http),
        Some(b"http/1.0") => (Version::HTTP_10, Kind::Http),
        Some(b"h2") => (Version::HTTP_2, Kind::Http),
        Some(b"tcp") => (Version::HTTP_2, Kind::Tcp),
        Some(_) => return None,
    };
    if version == Version::HTTP_2 {
        parts.extensions.insert(FromHttp2);
    }
    parts.version = version;
    restore_upgrade(parts)?;
    Some(Arrival { port, kind })
}

/// An extended CONNECT is an upgrade again, a plain one a CONNECT.
pub(super) fn restore_upgrade(parts: &mut Parts) -> Option<()> {
    let protocol = parts.extensions.remove::<Protocol>();
    let method = parts.headers.remove(wire::METHOD);
    if let Some(protocol) = protocol {
        let mut offered = protocol.as_str().split(',');
        // In HTTP/2 of its own an application would take requests that nobody has judged. No sidecar passes such an offer on.
        if offered.any(|one| one.trim().eq_ignore_ascii_case("h2c")) {
            return None;
        }
        let protocol = HeaderValue::try_from(protocol.as_str()).ok()?;
        parts.method = match method {
            None => Method::GET,
            Some(method) => Method::from_bytes(method.as_bytes()).ok()?,
        };
        parts.extensions.insert(Upgrade(Some(protocol)));
    } else if parts.method == Method::CONNECT {
        parts.extensions.insert(Upgrade(None));
    }
    Some(())
}
