//! One request of an HTTP probe and its response, on a connection of their own.

use crate::health::probe::HealthCheckError;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use std::error::Error as _;
use std::io;
use std::pin::pin;
use tokio::io::{AsyncRead, AsyncWrite};

/// Bytes of a body to read, as in the kubelet. A body that is interrupted earlier fails the probe.
const MAX_BODY: usize = 10 * 1_024;

/// Sends `request` over HTTP/1.1 and returns the response's head.
pub(super) async fn http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: Request<()>,
) -> Result<Response<()>, HealthCheckError> {
    let close = HeaderValue::from_static("close");
    request.headers_mut().insert(CONNECTION, close);
    let request = request.map(|()| Empty::<Bytes>::new());
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(http1_failure)?;
    let response = async {
        let (head, mut body) = sender.send_request(request).await?.into_parts();
        let framing = [CONTENT_LENGTH, TRANSFER_ENCODING];
        let ends_at_close = !framing.iter().any(|name| head.headers.contains_key(name));
        let mut length = 0;
        while length <= MAX_BODY {
            match body.frame().await {
                None => break,
                // Many servers close without TLS's close_notify, and the kubelet accepts that.
                Some(Err(error)) if ends_at_close && is_unexpected_eof(&error) => break,
                Some(frame) => length += frame?.data_ref().map_or(0, Bytes::len),
            }
        }
        Ok(Response::from_parts(head, ()))
    };
    drive(connection, response).await.map_err(http1_failure)
}

/// Sends `request` over HTTP/2 on a TLS connection, and returns the response's head.
pub(super) async fn http2(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    mut request: Request<()>,
) -> Result<Response<()>, HealthCheckError> {
    let host = request.headers_mut().remove(HOST);
    let authority = host.as_ref().map_or(&[][..], HeaderValue::as_bytes);
    let uri = Uri::builder().scheme("https").authority(authority);
    let uri = uri.path_and_query(request.uri().to_string()).build();
    *request.uri_mut() = uri.map_err(io::Error::other)?;
    request.headers_mut().remove(CONNECTION);
    let handshake = h2::client::handshake(stream);
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let response = async {
        let (response, _) = sender.send_request(request, true)?;
        let (head, mut body) = response.await?.into_parts();
        // `MAX_BODY` is less than the initial flow-control window, so no capacity needs releasing.
        let mut length = 0;
        while length <= MAX_BODY
            && let Some(data) = body.data().await
        {
            length += data?.len();
        }
        Ok(Response::from_parts(head, ()))
    };
    let response = drive(connection, response).await;
    Ok(response.map_err(io::Error::other)?)
}

/// Polls `connection` until `response` is ready. If both fail, returns the connection's error.
async fn drive<T, E>(
    connection: impl Future<Output = Result<(), E>>,
    response: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let mut response = pin!(response);
    let closed = tokio::select! {
        response = &mut response => return response,
        closed = connection => closed,
    };
    // The response may have arrived before the connection closed.
    let response = response.await;
    response.map_err(|error| closed.err().unwrap_or(error))
}

fn is_unexpected_eof(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(|cause: &io::Error| cause.kind() == io::ErrorKind::UnexpectedEof)
}

fn http1_failure(error: hyper::Error) -> HealthCheckError {
    if error.is_parse() || error.is_incomplete_message() {
        HealthCheckError::NotHttp
    } else {
        HealthCheckError::Io(io::Error::other(error))
    }
}
