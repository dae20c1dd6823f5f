//! Sends one request over HTTP/1 and receives its response.
//!
//! A request is never sent again here. Only the client's sidecar decides on retries.

use super::connection::{Connection, ReadError};
use super::incoming::Incoming;
use super::outgoing::{self, Outgoing, WriteError};
use crate::delivery::has_unread_bytes;
use crate::h1_syntax::{Head, SectionReader, SyntaxError, encode_request, parse_response};
use crate::http::BoxedRequest;
use crate::http::body::Body;
use crate::http::client::CheckIn;
use crate::http::failure::Failure;
use crate::http::interim::Interim;
use crate::http::mesh::FromHttp2;
use crate::http::upgrade::Upgrade;
use crate::tls;
use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, UPGRADE};
use http::{HeaderValue, Method, Response, StatusCode, Uri, request, response};
use http_body::Body as _;
use proxy_core::util::supervise::Tasks;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// How long a reset may follow a server's FIN. Many servers shut a socket down before they close
/// it, and only the close reveals an unread request.
const RESET_TIMEOUT: Duration = Duration::from_millis(50);

/// How far a response's head has been received.
#[derive(Debug, Default)]
struct HeadProgress {
    reader: SectionReader,
    has_begun: bool,
}

/// The reason why there is no response.
#[derive(Debug)]
enum NoResponse {
    /// The connection closed before the response's first byte, with this error if any.
    Closed(Option<ErrorKind>),
    Failed(Failure),
}

impl From<Failure> for NoResponse {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Sends `request`. If the connection can be reused after the response, `check_in` gets it.
pub(in crate::http) async fn send(
    connection: Connection,
    request: BoxedRequest,
    check_in: CheckIn,
    tasks: &Tasks,
) -> Result<Response<Body>, Failure> {
    let (mut parts, mut body) = request.into_parts();
    let upgrade = parts.extensions.remove::<Upgrade>();
    // The bytes after an upgrade are not a body of the request.
    let upgrade = upgrade.map(|upgrade| (upgrade, std::mem::replace(&mut body, Body::empty())));
    let is_empty = body.is_end_stream();
    prepare(&mut parts, is_empty, upgrade.as_ref().map(|it| &it.0));
    let (method, interim) = (parts.method.clone(), parts.extensions.remove::<Interim>());
    let head = encode_request(parts, is_empty.then_some(0)).map_err(|_| Failure::BadRequest)?;
    let mut sending = Some(Outgoing::new(
        connection.clone(),
        head.parts,
        head.framing,
        body,
    ));

    let mut progress = HeadProgress::default();
    let response = poll_fn(|context| {
        if let Some(Poll::Ready(sent)) = sending.as_mut().map(|it| it.poll_unpin(context)) {
            sending = None;
            // After a failed write, the server's early response can still be read.
            if let Err(WriteError::Body(_) | WriteError::Length(_)) = sent {
                return Poll::Ready(Err(Failure::BadRequest.into()));
            }
        }
        poll_response(
            &connection,
            &mut progress,
            &method,
            interim.as_ref(),
            context,
        )
    });
    let Head {
        mut parts,
        framing,
        keep_alive,
    } = match response.await {
        Ok(response) => response,
        // A server may crash on a request's head, and leave only its body unread.
        Err(NoResponse::Closed(error)) if is_empty && method.is_safe() => {
            // Boxed, because few requests get here.
            return Err(Box::pin(classify_close(&connection, error)).await);
        }
        Err(NoResponse::Closed(_)) => return Err(Failure::Reset),
        Err(NoResponse::Failed(failure)) => return Err(failure),
    };
    let upload = sending.map(|sending| continue_upload(connection.clone(), sending));
    let body = match upgrade {
        Some((upgrade, bytes)) if upgrade.is_accepted_by(parts.status) => {
            // The length is meaningless here (RFC 9110 §9.3.6), but HTTP/2 would enforce it.
            parts.headers.remove(CONTENT_LENGTH);
            if let Some(offered) = upgrade.0 {
                // Some servers do not name the protocol that they accept.
                parts.headers.entry(UPGRADE).or_insert(offered);
            }
            let (received, sending) = outgoing::upgrade(connection, Bytes::new(), bytes);
            tasks.spawn(sending);
            received
        }
        _ if parts.status == StatusCode::SWITCHING_PROTOCOLS => return Err(Failure::BadResponse),
        _ => {
            // A server that rejects an upload may never read its rest (RFC 9112 §9.5). An
            // authentication of the connection, however, continues after its 401.
            let is_rejected = upload.is_some() && parts.status.as_u16() >= 400;
            let is_reusable =
                keep_alive && head.keep_alive && (!is_rejected || check_in.is_pinned());
            let check_in = is_reusable.then_some(check_in);
            Incoming::body(connection, framing, check_in)
        }
    };
    if let Some(upload) = upload {
        tasks.spawn(upload);
    }
    Ok(Response::from_parts(parts, body))
}

/// Sends the rest of a request after its response has begun, because the server may still read it.
async fn continue_upload(connection: Connection, sending: Outgoing) {
    tokio::select! {
        biased;
        // The server may be unable to read until its response is read.
        _ = connection.reader_stopped() => {}
        sent = sending => match sent {
            Ok(()) => connection.release(),
            Err(_) => outgoing::shut_down(&connection).await,
        },
    }
}

/// Reads the head of the final response, and forwards the interim responses before it.
fn poll_response(
    connection: &Connection,
    progress: &mut HeadProgress,
    method: &Method,
    interim: Option<&Interim>,
    context: &mut Context<'_>,
) -> Poll<Result<Head<response::Parts>, NoResponse>> {
    let mut state = connection.lock();
    loop {
        let section = ready!(state.poll_head(context, &mut progress.reader));
        let has_begun = progress.has_begun || progress.reader.buffered() > 0;
        let section = match section {
            Ok(None) if !has_begun => return Poll::Ready(Err(NoResponse::Closed(None))),
            Err(ReadError::Io(error)) if !has_begun && !tls::is_rejection(&error) => {
                tracing::debug!(%error, "cannot read the HTTP/1 response");
                return Poll::Ready(Err(NoResponse::Closed(Some(error.kind()))));
            }
            section => section
                .map_err(classify_read_error)?
                .ok_or(Failure::Reset)?,
        };
        progress.has_begun = true;
        let head = parse_response(&section, method, &state.limits);
        let head = head.map_err(|error| classify_read_error(error.into()))?;
        let status = head.parts.status;
        if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Poll::Ready(Ok(head));
        }
        if let Some(interim) = interim {
            interim.push(Response::from_parts(head.parts, ()));
        }
    }
}

/// Determines whether the server had read the request before it closed the connection.
async fn classify_close(connection: &Connection, error: Option<ErrorKind>) -> Failure {
    let is_unread = || {
        let state = connection.lock();
        let socket = state.stream.socket();
        !state.is_sent || socket.is_some_and(|socket| has_unread_bytes(socket, error))
    };
    if is_unread() {
        return Failure::Unread;
    }
    let broken = connection.lock().stream.broken();
    tokio::time::timeout(RESET_TIMEOUT, broken).await.ok();
    if is_unread() {
        Failure::Unread
    } else {
        Failure::Reset
    }
}

fn classify_read_error(error: ReadError) -> Failure {
    tracing::debug!(%error, "cannot read the HTTP/1 response");
    match error {
        ReadError::Io(error) if tls::is_rejection(&error) => Failure::Tls,
        ReadError::Io(_) | ReadError::Syntax(SyntaxError::Incomplete) => Failure::Reset,
        ReadError::Syntax(_) => Failure::BadResponse,
    }
}

/// Converts a request head from HTTP/2 or the proxy's internal representation to HTTP/1.
fn prepare(request: &mut request::Parts, is_empty: bool, upgrade: Option<&Upgrade>) {
    let headers = &mut request.headers;
    if let Some(authority) = request.uri.authority()
        && request.version != http::Version::HTTP_10
        && !headers.contains_key(HOST)
        && let Ok(host) = HeaderValue::try_from(authority.as_str())
    {
        headers.insert(HOST, host);
    }
    if request.extensions.get::<FromHttp2>().is_some() {
        if request.method != Method::CONNECT
            && let Some(path) = request.uri.path_and_query()
        {
            request.uri = Uri::from(path.clone());
        }
        // Some servers respond 411 to these methods without a length (RFC 9110 §8.6).
        let expects_body = matches!(request.method, Method::POST | Method::PUT | Method::PATCH);
        if expects_body && is_empty && upgrade.is_none() {
            headers.entry(CONTENT_LENGTH).or_insert(0.into());
        }
    }
    let Some(Upgrade(offered)) = upgrade else {
        return;
    };
    // A server that declines the upgrade would read the next request as the announced body.
    if headers.get(CONTENT_LENGTH).is_some_and(|it| it != "0") {
        headers.remove(CONTENT_LENGTH);
    }
    if let Some(offered) = offered {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, offered.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::ClientPings;

    #[test]
    fn an_empty_http2_post_gets_a_content_length() {
        for (method, expected) in [(Method::POST, Some(&0.into())), (Method::GET, None)] {
            let (mut request, ()) = http::Request::new(()).into_parts();
            request.method = method;
            request.extensions.insert(FromHttp2(ClientPings::default()));
            prepare(&mut request, true, None);
            assert_eq!(request.headers.get(CONTENT_LENGTH), expected);
        }
    }
}
