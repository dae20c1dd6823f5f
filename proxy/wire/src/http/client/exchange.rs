//! Sends one request on an HTTP/2 stream and receives its response.
//!
//! A request is never sent again here. Only the client's sidecar decides on retries.

use crate::http::BoxedRequest;
use crate::http::body::Body;
use crate::http::failure::{ExchangeError, Failure};
use crate::http::handler::is_valid_target;
use crate::http::interim::Interim;
use crate::http::large_heads::content_size;
use crate::http::mesh::{self, FromHttp2};
use crate::http::upgrade::Upgrade;
use crate::transport;
use crate::transport::{DialError, Http2Pool, SendBodyError, ServerKind, Silence, StreamLease};
use bytes::Bytes;
use futures_util::FutureExt;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use http::{HeaderValue, Method, Request, Response};
use http_body::Body as _;
use proxy_core::config::HttpLimits;
use proxy_core::util::supervise::Tasks;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// Sends a request to `peer`. `port` is the target port if the peer is a sidecar.
///
/// `queue` is called before the request waits for a connection, and its result is held meanwhile.
/// `may_fail_over` is called while the peer does not respond to probes. If it returns true, or the
/// peer's host is unreachable, the request fails with [`Failure::Reset`].
pub async fn exchange<Q>(
    peer: &Arc<Http2Pool>,
    timeout: Duration,
    tasks: &Tasks,
    port: Option<&HeaderValue>,
    request: BoxedRequest,
    queue: impl Fn() -> Result<Q, Failure>,
    may_fail_over: impl Fn() -> bool,
) -> Result<Response<Body>, ExchangeError> {
    // HTTP/2 cannot express this target. The peer would reset the stream, and be blamed for it.
    if !is_valid_target(request.uri(), request.method()) {
        return Err(Failure::BadRequest.into());
    }
    let (lease, send) = match acquire_stream(peer, timeout, queue).await {
        Ok(ready) => ready,
        Err(failure) => return Err(ExchangeError::Unsent(request, failure)),
    };
    let mut exchange = H2Exchange::start(&lease, send, port, request, peer.limits())?;
    let should_give_up = |silence| silence == Silence::Unreachable || may_fail_over();
    let response = tokio::select! {
        biased;
        response = poll_fn(|context| exchange.poll(context)) => response?,
        () = lease.given_up(should_give_up) => return Err(ExchangeError::Abandoned),
    };
    // The body continues after the response has begun, as in a gRPC stream.
    let upload = exchange.sending.map(|sending| {
        let (cancel, cancelled) = oneshot::channel();
        tasks.spawn(async move {
            tokio::select! {
                _ = sending => {}
                Ok(()) = cancelled => {}
            }
        });
        cancel
    });
    let (parts, stream) = response.into_parts();
    lease.meter.inspect_head(&parts.headers);
    let body = Body::http2_response(lease.receive(stream), lease, upload);
    Ok(Response::from_parts(parts, body))
}

/// A request whose head has been sent.
struct H2Exchange {
    server: ServerKind,
    limits: HttpLimits,
    response: ResponseFuture,
    sending: Option<transport::SendBody<Body>>,
    interim: Option<Interim>,
    upgrade: Option<Upgrade>,
}

impl H2Exchange {
    fn start(
        lease: &StreamLease,
        mut send: SendRequest<Bytes>,
        port: Option<&HeaderValue>,
        request: BoxedRequest,
        limits: HttpLimits,
    ) -> Result<Self, Failure> {
        let server = lease.server();
        let (mut parts, mut body) = request.into_parts();
        let mut upgrade = parts.extensions.remove::<Upgrade>();
        // An upgrade is only an offer. Drop one that would make the request itself fail.
        let is_harmful = |upgrade: &mut Upgrade| match server {
            ServerKind::Proxy => false,
            ServerKind::Other => parts.method == Method::HEAD || upgrade.is_optional(),
        };
        if upgrade.take_if(is_harmful).is_some() {
            body = Body::empty();
        }
        if server == ServerKind::Other {
            body.strip_field_names();
        }
        if let Some(FromHttp2(pings)) = parts.extensions.get() {
            lease.follow_pings(pings);
        }
        let interim = parts.extensions.remove();
        let account = parts.extensions.remove();
        mesh::prepare_request(&mut parts, server, port, upgrade.as_ref())?;
        let is_empty = body.is_end_stream();
        let sent = send.send_request(Request::from_parts(parts, ()), is_empty);
        let (response, stream) = sent.map_err(|error| classify_h2_error(&error))?;
        Ok(Self {
            server,
            limits,
            response,
            sending: (!is_empty).then(|| {
                transport::SendBody::new(stream, body, Reason::CANCEL)
                    .metered(&lease.meter)
                    .charged_to(account)
            }),
            interim,
            upgrade,
        })
    }

    /// Sends the body, forwards the interim responses, and returns the final one.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Response<RecvStream>, Failure>> {
        while let Poll::Ready(Some(Ok(response))) = self.response.poll_informational(context) {
            if let Some(interim) = &self.interim {
                interim.push(self.restore(response)?);
            }
        }
        if let Poll::Ready(response) = self.response.poll_unpin(context) {
            return Poll::Ready(self.restore(response.map_err(|error| classify_h2_error(&error))?));
        }
        if let Some(Poll::Ready(sent)) = self.sending.as_mut().map(|it| it.poll_unpin(context)) {
            self.sending = None;
            // Any other error also reaches the response.
            if let Err(SendBodyError::Body(error)) = sent {
                tracing::debug!(error, "cannot read the request body");
                return Poll::Ready(Err(Failure::BadRequest));
            }
        }
        Poll::Pending
    }

    fn restore<B>(&self, response: Response<B>) -> Result<Response<B>, Failure> {
        let (mut parts, body) = response.into_parts();
        mesh::restore_response(&mut parts, self.server, self.upgrade.as_ref());
        let headers = &parts.headers;
        if !self.limits.allows(content_size(headers), headers.len()) {
            return Err(Failure::BadResponse);
        }
        Ok(Response::from_parts(parts, body))
    }
}

/// Returns a connection that can accept another stream.
async fn acquire_stream<Q>(
    peer: &Arc<Http2Pool>,
    timeout: Duration,
    queue: impl Fn() -> Result<Q, Failure>,
) -> Result<(StreamLease, SendRequest<Bytes>), Failure> {
    for _ in 0..transport::MAX_LEASE_ATTEMPTS {
        let lease = match peer.try_lease(timeout) {
            Some(lease) => lease,
            None => {
                let _queued = queue()?;
                peer.lease(timeout)
                    .await
                    .map_err(|error| classify_dial_error(&error))?
            }
        };
        let mut send = lease.send();
        if poll_fn(|context| send.poll_ready(context)).await.is_ok() {
            return Ok((lease, send));
        }
        lease.close();
    }
    Err(Failure::Unprocessed)
}

/// Classifies a failure to connect.
pub(in crate::http) fn classify_dial_error(error: &DialError) -> Failure {
    match error {
        DialError::Tls { .. } | DialError::NoCertificate => Failure::Tls,
        // Another endpoint may have capacity.
        DialError::Full => Failure::Refused,
        DialError::Connect(_) | DialError::Http2 { .. } | DialError::Backend(_) => {
            tracing::debug!(%error, "cannot connect to the endpoint");
            Failure::Connect
        }
    }
}

fn classify_h2_error(error: &h2::Error) -> Failure {
    match error.reason() {
        Some(Reason::REFUSED_STREAM) => Failure::Refused,
        // Only the streams after the last one that a GOAWAY names get this (RFC 9113 §6.8).
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => Failure::Unprocessed,
        Some(reason) if u32::from(reason) == transport::UNPROCESSED => Failure::Unprocessed,
        // `h2` has found the response malformed or too large.
        Some(Reason::PROTOCOL_ERROR) if error.is_reset() && error.is_library() => {
            Failure::BadResponse
        }
        _ => {
            tracing::debug!(%error, "request failed before the response");
            Failure::Reset
        }
    }
}
