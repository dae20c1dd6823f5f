//! Sends one HTTP/1.1 request on an open connection. The caller sets the timeout.

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// The reason why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The connection broke, or the response is not HTTP.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The body exceeds `limit` bytes.
    #[error("the response has status {status}, and is larger than {limit} bytes")]
    TooLarge { status: StatusCode, limit: usize },
}

/// Sends a request, and reads a response whose body has at most `limit` bytes.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Bytes>,
    limit: usize,
) -> Result<Response<Bytes>, ExchangeError> {
    let (mut sender, connection) = handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await?;
    let mut response = std::pin::pin!(async move {
        let response = sender.send_request(request.map(Full::new)).await?;
        let (head, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > limit {
                let status = head.status;
                return Err(ExchangeError::TooLarge { status, limit });
            }
            bytes.extend_from_slice(&data);
        }
        Ok(Response::from_parts(head, bytes.into()))
    });
    tokio::select! {
        result = &mut response => result,
        // The response reports a failed connection, and may still have a body to read.
        _closed = connection => response.await,
    }
}
