//! HTTP/2 server: serves connections, and sends responses on their streams.

use super::BoxedRequest;
use super::admission::{Admission, RouteKey, SharedSlots, Slot};
use super::body::Body;
use super::failure::{Failure, ResponseStyle};
use super::handler::Handler;
use super::headers::{is_grpc, join_cookies};
use super::interim::{Interim, NextResponse};
use super::large_heads::HeadReservation;
use super::mesh::{self, FromHttp2, Recipient};
use super::upgrade::Upgrade;
use crate::http::failure_response;
use crate::transport;
use crate::transport::Responder;
use futures_util::future::maybe_done;
use h2::Reason;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode, Version};
use proxy_core::config::HttpLimits;
use proxy_core::util::drain::DrainGuard;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

/// Serves a client that is not a sidecar until either side closes the connection. After a drain
/// has begun or `shutdown` has completed, it takes no new request.
pub async fn serve_http2(
    io: impl AsyncRead + AsyncWrite + Unpin,
    path: Option<transport::TcpPath>,
    client: transport::ClientKind,
    (limits, slots): (HttpLimits, SharedSlots),
    work: DrainGuard,
    shutdown: impl Future<Output = ()>,
    handler: impl Handler,
) {
    let server = Http2Server {
        handler,
        limits,
        admission: Admission::new(slots),
        closing: Notify::new(),
    };
    let shutdown = async {
        tokio::select! {
            () = shutdown => {}
            () = server.closing.notified() => {}
        }
    };
    let result = transport::serve(io, path, client, limits, work, shutdown, |it| {
        server.admit(it)
    })
    .await;
    if let Err(error) = result {
        tracing::debug!(%error, "HTTP/2 connection closed");
    }
}

struct Http2Server<H> {
    handler: H,
    limits: HttpLimits,
    admission: Admission,
    closing: Notify,
}

impl<H: Handler> Http2Server<H> {
    /// Admits and serves a stream. The inner futures are boxed, so that a waiting stream is small.
    async fn admit(&self, mut stream: transport::ServerStream) {
        let (uri, headers) = (stream.request.uri(), stream.request.headers());
        let admitted = match HeadReservation::for_http2(uri, headers, &self.limits) {
            Err(failure) => Err(failure),
            Ok(reservation) => match self.admission.try_admit() {
                Some(slot) => Ok((slot, reservation)),
                None => tokio::select! {
                    slot = self.admission.admit(RouteKey::new(uri)) => {
                        slot.map(|slot| (slot, reservation))
                    }
                    _ = poll_fn(|context| stream.respond.stream.poll_reset(context)) => return,
                },
            },
        };
        match admitted {
            Ok(permits) => Box::pin(self.serve(stream, permits)).await,
            Err(failure) => {
                let style = ResponseStyle::from_request(&stream.request);
                Box::pin(self.reject(stream.respond, failure, style)).await;
            }
        }
    }

    async fn reject(&self, respond: Responder, failure: Failure, style: ResponseStyle) {
        self.handler.count_rejection(failure);
        let response = self.handler.rejection_response(failure, style);
        send_final_response(respond, Recipient::APPLICATION, response).await;
    }

    /// Serves an admitted stream. `permits` is released when the response begins.
    async fn serve(&self, stream: transport::ServerStream, permits: (Slot<'_>, HeadReservation)) {
        let (mut parts, body) = stream.request.into_parts();
        parts.version = Version::HTTP_2;
        parts.extensions.insert(FromHttp2(stream.pings));
        transport::strip_mesh_headers(&mut parts.headers);
        // Routes and applications must see the same host (RFC 9113 §8.3.1).
        if parts.uri.authority().is_some() {
            parts.headers.remove(HOST);
        }
        // Routes and load balancers need the header as a single value.
        join_cookies(&mut parts.headers);
        if mesh::restore_upgrade(&mut parts).is_none() {
            let rejecting = self.reject(
                stream.respond,
                Failure::BadRequest,
                ResponseStyle::default(),
            );
            return rejecting.await;
        }
        let is_extended = matches!(parts.extensions.get(), Some(Upgrade(Some(_))));
        let request = Box::new(Request::from_parts(parts, Body::http2(body)));
        let handle = |request| async move {
            let mut response = self.handler.handle(request).await?;
            drop(permits);
            // HTTP/2 forbids this header (RFC 9113 §8.2.2).
            if response.headers_mut().remove(CONNECTION).is_some() {
                self.closing.notify_one();
            }
            if is_extended {
                adapt_extended_connect(&mut response);
            }
            Ok(response)
        };
        serve_request(stream.respond, Recipient::APPLICATION, request, handle).await;
    }
}

/// A 200 accepts an extended CONNECT (RFC 8441 §5), so a server that has declined the upgrade with
/// another success must not appear to accept it (RFC 9220 §3).
fn adapt_extended_connect(response: &mut Response<Body>) {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().remove(UPGRADE);
        *response.status_mut() = StatusCode::OK;
    } else if response.status().is_success() {
        *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
    }
}

/// Sends the interim responses and the final response that `handle` produces for `request`, or
/// resets the stream. Stops early if the client resets it.
pub async fn serve_request<F>(
    mut respond: Responder,
    recipient: Recipient,
    mut request: BoxedRequest,
    handle: impl FnOnce(BoxedRequest) -> F,
) where
    F: Future<Output = Result<Response<Body>, Reason>>,
{
    let interim = Interim::default();
    request.extensions_mut().insert(interim.clone());
    let result = {
        // Pinned first, because `MaybeDone` would copy the large future.
        let handling = pin!(handle(request));
        let mut handling = pin!(maybe_done(handling));
        poll_fn(|context| {
            // Check this first: a cancelled request also fails, which would be blamed on the
            // server.
            while respond.stream.poll_reset(context).is_pending() {
                match ready!(interim.poll_next(handling.as_mut(), context)) {
                    NextResponse::Final(result) => return Poll::Ready(Some(result)),
                    NextResponse::Interim(response) => {
                        send_interim(&mut respond, recipient, response)
                    }
                }
            }
            Poll::Ready(None)
        })
        .await
    };
    match result {
        Some(Ok(response)) => send_final_response(respond, recipient, response).await,
        Some(Err(reason)) => respond.stream.send_reset(reason),
        None => {}
    }
}

fn send_interim(respond: &mut Responder, recipient: Recipient, response: Response<()>) {
    let (mut parts, ()) = response.into_parts();
    if recipient.prepare(&mut parts).is_ok()
        && let Err(error) = respond
            .stream
            .send_informational(Response::from_parts(parts, ()))
    {
        tracing::debug!(%error, "cannot send an interim response");
    }
}

/// Sends a final response.
pub async fn send_final_response(
    mut respond: Responder,
    recipient: Recipient,
    response: Response<Body>,
) {
    let watch = response.body().client_watch();
    let mut sending = {
        let (mut parts, mut body) = response.into_parts();
        if let Err(failure) = recipient.prepare(&mut parts) {
            (parts, body) = failure_response(failure, ResponseStyle::default()).into_parts();
        }
        if is_grpc(&parts.headers) {
            body = body.with_grpc_status();
        }
        if !recipient.understands_verbatim() {
            body.strip_field_names();
        }
        let account = parts.extensions.remove();
        let is_empty = http_body::Body::is_end_stream(&body);
        match respond
            .stream
            .send_response(Response::from_parts(parts, ()), is_empty)
        {
            Ok(_) if is_empty => return,
            // Not CANCEL, which a client would attribute to itself.
            Ok(stream) => transport::SendBody::new(stream, body, Reason::INTERNAL_ERROR)
                .charged_to(account)
                .after_head(respond.heads),
            Err(error) => return tracing::debug!(%error, "cannot send the response"),
        }
    };
    let result = loop {
        let Some(watch) = &watch else {
            // By reference, or this future would need space for a second copy.
            break (&mut sending).await;
        };
        tokio::select! {
            biased;
            result = &mut sending => break result,
            () = watch.unread() => {}
        }
        if sending.reset_if_blocked() {
            return;
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "cannot send the complete response");
    }
}
