//! Sends one request on an HTTP/2 stream and receives its response.
//!
//! A request is never sent again here. Only the client's sidecar decides on retries.

use crate::delivery::Delivery;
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
/// peer's host is unreachable, the request fails with [`Failure::Silent`].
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
    let position = lease.delivery().map(Delivery::position);
    // A server may crash on a request's head, and leave only its body unread.
    let has_body = !request.body().is_end_stream();
    let refine = |failure| match lease.delivery().zip(position) {
        Some((delivery, position))
            if failure == Failure::Reset && !has_body && delivery.is_unread(position) =>
        {
            Failure::Unread
        }
        _ => failure,
    };
    let started = H2Exchange::start(&lease, send, port, request, peer.limits());
    let mut exchange = started.map_err(refine)?;
    let should_give_up = |silence| silence == Silence::Unreachable || may_fail_over();
    let response = tokio::select! {
        biased;
        response = poll_fn(|context| exchange.poll(context)) => response.map_err(refine)?,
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
        let (response, stream) = sent.map_err(|error| classify_h2_error(&error, server))?;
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
            let response = response.map_err(|error| classify_h2_error(&error, self.server))?;
            return Poll::Ready(self.restore(response));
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

fn classify_h2_error(error: &h2::Error, server: ServerKind) -> Failure {
    match error.reason() {
        Some(Reason::REFUSED_STREAM) => Failure::Refused,
        // Only the streams after the last one that a GOAWAY names get this (RFC 9113 §6.8).
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => Failure::Unprocessed,
        Some(reason) if u32::from(reason) == transport::UNPROCESSED => Failure::Unprocessed,
        // A sidecar reports every other reset with `transport::INTERRUPTED`.
        Some(Reason::INTERNAL_ERROR)
            if server == ServerKind::Proxy && error.is_reset() && error.is_remote() =>
        {
            Failure::Unread
        }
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::http::reset_reason;

    /// Returns the failure that a client sees when a server resets its request with `reason`.
    async fn failure_after(reason: Reason, server: ServerKind) -> Failure {
        let (client_io, server_io) = tokio::io::duplex(1_024);
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(server_io).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                respond.send_reset(reason);
            }
        });
        let (mut send, connection) = h2::client::handshake(client_io).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("http://a/").body(()).unwrap();
        let (response, _) = send.send_request(request, true).unwrap();
        classify_h2_error(&response.await.unwrap_err(), server)
    }

    #[tokio::test]
    async fn only_a_sidecar_reports_an_unread_request() {
        for failure in [Failure::Reset, Failure::Unread] {
            let reason = reset_reason(failure).unwrap();
            assert_eq!(failure_after(reason, ServerKind::Proxy).await, failure);
            assert_eq!(
                failure_after(reason, ServerKind::Other).await,
                Failure::Reset
            );
        }
    }

    /// That release sends this code for a closed idle connection too.
    #[tokio::test]
    async fn the_reset_of_a_sidecar_of_0_5_0_counts_as_unread() {
        let failure = failure_after(Reason::INTERNAL_ERROR, ServerKind::Proxy).await;
        assert_eq!(failure, Failure::Unread);
    }
}
