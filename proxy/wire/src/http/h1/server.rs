//! HTTP/1 server: serves the requests of one connection in order.

use super::connection::{BodyProgress, Connection, ReadError};
use super::disconnect::client_gone;
use super::incoming::Incoming;
use super::outgoing;
use super::response::{RequestContext, Reuse, finish, reject, respond, switch_protocols};
use crate::h1_syntax::{Framing, Head, SectionReader, has_token, parse_request};
use crate::http::BoxedRequest;
use crate::http::body::Body;
use crate::http::connection_auth::ConnectionAuth;
use crate::http::failure::{Failure, ResponseStyle};
use crate::http::handler::Handler;
use crate::http::interim::{Interim, NextResponse, expects_continue};
use crate::http::large_heads::HeadReservation;
use crate::http::upgrade::Upgrade;
use crate::tcp::Stream;
use futures_util::future::maybe_done;
use http::header::CONNECTION;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Version};
use proxy_core::config::HttpLimits;
use proxy_core::util::drain::DrainGuard;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// How long an incomplete head may hold a share of the budget for large heads.
const LARGE_HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a connection until either side closes it. After a drain has begun or `shutdown` has
/// completed, the current request is the last.
pub async fn serve_http1(
    stream: Stream,
    limits: HttpLimits,
    mut work: DrainGuard,
    shutdown: impl Future<Output = ()>,
    handler: impl Handler,
) {
    let server = Http1Server {
        connection: Connection::new(stream, limits),
        handler,
        interim: Interim::default(),
        auth: OnceLock::new(),
    };
    let mut closing = pin!(maybe_done(async {
        tokio::select! {
            () = work.signalled() => {}
            () = shutdown => {}
        }
    }));
    loop {
        let has_request = poll_fn(
            |context| match server.connection.lock().poll_message(context) {
                Poll::Pending => closing.as_mut().poll(context).map(|()| false),
                Poll::Ready(has_request) => Poll::Ready(has_request.unwrap_or(false)),
            },
        );
        let mut has_request = has_request.await;
        if !has_request && let Some(grace) = server.handler.shutdown_grace() {
            let next = poll_fn(|context| server.connection.lock().poll_message(context));
            has_request = matches!(Box::pin(timeout(grace, next)).await, Ok(Ok(true)));
        }
        if !has_request {
            return outgoing::shut_down(&server.connection).await;
        }
        // Boxed, so that the task of an idle connection stays small. Allocating first lets the
        // compiler build the large future in place.
        let exchange = Box::into_pin(Box::write(
            Box::new_uninit(),
            server.exchange(closing.as_mut()),
        ));
        if exchange.await == Reuse::No {
            return;
        }
    }
}

struct Http1Server<H> {
    connection: Connection,
    handler: H,
    interim: Interim,
    /// Empty until the client authenticates the connection.
    auth: OnceLock<ConnectionAuth>,
}

impl<H: Handler> Http1Server<H> {
    async fn exchange(&self, mut closing: Pin<&mut impl Future<Output = ()>>) -> Reuse {
        let connection = &self.connection;
        let mut reservation = HeadReservation::default();
        let (request, mut exchange) = match self.read_head(&mut reservation).await {
            Ok(Some(head)) => self.build_request(head),
            Ok(None) => return Reuse::No,
            Err(failure) => {
                self.handler.count_rejection(failure);
                let style = ResponseStyle::default();
                return reject(connection, self.handler.rejection_response(failure, style)).await;
            }
        };
        let is_responding = AtomicBool::new(false);
        let mut disconnected = pin!(client_gone(connection, &is_responding));
        let Some(mut response) = self
            .handle(request, &mut exchange, disconnected.as_mut())
            .await
        else {
            return Reuse::No;
        };
        drop(reservation);
        is_responding.store(true, Ordering::Relaxed);

        if let Some((upgrade, client_bytes)) = exchange.upgrade.take()
            && upgrade.is_accepted_by(response.status())
        {
            switch_protocols(connection, response, &exchange, client_bytes).await;
            return Reuse::No;
        }
        let is_closing = poll_fn(|context| Poll::Ready(closing.as_mut().poll(context))).await;
        let progress = connection.lock().progress();
        // A client that did not get its `100 Continue` may or may not send the body.
        let is_in_sync = progress == BodyProgress::Complete
            || (progress != BodyProgress::Failed && !exchange.awaits_continue);
        let is_last = has_token(response.headers(), CONNECTION, "close");
        response.headers_mut().remove(CONNECTION);
        exchange.keep_alive &= is_in_sync && !is_last && is_closing.is_pending();
        let reuse = tokio::select! {
            biased;
            reuse = respond(connection, response, &exchange) => reuse,
            () = disconnected => {
                // A client that has only half-closed must not mistake the response for complete.
                connection.lock().stream.reset();
                None
            }
        };
        match reuse {
            Some(reuse) => finish(connection, reuse).await,
            None => Reuse::No,
        }
    }

    /// Returns `None` if the connection breaks or stalls.
    async fn read_head(
        &self,
        reservation: &mut HeadReservation,
    ) -> Result<Option<Head<Parts>>, Failure> {
        let mut reader = SectionReader::default();
        let mut deadline = None;
        poll_fn(|context| {
            let mut state = self.connection.lock();
            let section = state.poll_head(context, &mut reader);
            reservation.grow_to(reader.buffered(), 0)?;
            let large_head_timeout = (!reservation.is_empty()).then_some(LARGE_HEAD_TIMEOUT);
            if section.is_pending()
                && let Some(limit) = self.handler.head_timeout().or(large_head_timeout)
            {
                let deadline = deadline.get_or_insert_with(|| Box::pin(sleep(limit)));
                return deadline.as_mut().poll(context).map(|()| Ok(None));
            }
            let section = match ready!(section) {
                Ok(Some(section)) => section,
                Ok(None) | Err(ReadError::Io(_)) => return Poll::Ready(Ok(None)),
                Err(ReadError::Syntax(error)) => return Poll::Ready(Err(error.into())),
            };
            let head = parse_request(&section, &state.limits)?;
            reservation.grow_to(section.len(), head.parts.headers.len())?;
            if head.parts.method == Method::CONNECT && head.framing == Framing::Chunked {
                return Poll::Ready(Err(Failure::BadRequest));
            }
            Poll::Ready(Ok(Some(head)))
        })
        .await
    }

    fn build_request(&self, head: Head<Parts>) -> (BoxedRequest, RequestContext) {
        let (mut parts, has_body) = (head.parts, head.framing != Framing::EMPTY);
        let mut exchange = RequestContext {
            method: parts.method.clone(),
            version: parts.version,
            keep_alive: head.keep_alive,
            awaits_continue: has_body && expects_continue(&parts.headers),
            upgrade: None,
        };
        let body = if let Some(upgrade) = Upgrade::requested_by(&parts, has_body) {
            // If a CONNECT fails, the body that it announced must not be parsed as a request.
            exchange.keep_alive &= !has_body;
            self.connection.lock().begin_body(Framing::EMPTY);
            let (sender, receiver) = oneshot::channel();
            parts.extensions.insert(upgrade.clone());
            exchange.upgrade = Some((upgrade, sender));
            Body::deferred(receiver)
        } else {
            Incoming::body(self.connection.clone(), head.framing, None)
        };
        // RFC 9110 §15.2.
        if parts.version != Version::HTTP_10 {
            parts.extensions.insert(self.interim.clone());
        }
        let mut request = Box::new(Request::from_parts(parts, body));
        ConnectionAuth::mark(&mut request, &self.auth);
        (request, exchange)
    }

    /// Writes the interim responses, and returns the final one. Returns `None` if the connection
    /// must close without it.
    async fn handle(
        &self,
        request: BoxedRequest,
        exchange: &mut RequestContext,
        mut disconnected: Pin<&mut impl Future<Output = ()>>,
    ) -> Option<Response<Body>> {
        // Pinned first, because `MaybeDone` would copy the large future.
        let handling = pin!(self.handler.handle(request));
        let mut handling = pin!(maybe_done(handling));
        loop {
            let next = tokio::select! {
                biased;
                next = poll_fn(|it| self.interim.poll_next(handling.as_mut(), it)) => next,
                () = disconnected.as_mut() => return None,
            };
            let interim = match next {
                NextResponse::Final(response) => return response.ok(),
                NextResponse::Interim(interim) => interim.map(|()| Body::empty()),
            };
            exchange.awaits_continue &= interim.status() != StatusCode::CONTINUE;
            Box::pin(respond(&self.connection, interim, exchange)).await?;
        }
    }
}
