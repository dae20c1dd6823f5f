//! A minimal one-request HTTP/1 client, for the sidecar's admin port.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use xds_api::runtime::{dial, http1};

/// More than any sidecar sends: its config covers one workload, and its metric series are bounded.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// Applies to connecting, and again to the whole response. Both normally take milliseconds, or a
/// little more through an API server.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The connection could not be established.
    #[error("cannot connect to {address}")]
    Connect {
        address: String,
        source: std::io::Error,
    },
    /// The request failed or timed out after connecting.
    #[error("request to {address} for {path} failed: {reason}")]
    Exchange {
        address: String,
        path: String,
        reason: String,
    },
}

/// Sends one request on a new connection. Fails on a connection error or a timeout.
pub async fn exchange(
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<(StatusCode, String), FetchError> {
    let connect = async {
        let (host, port) = dial::split_host_port(address)?;
        dial::connect(host, port).await
    };
    let connecting = timeout(TIMEOUT, connect).await;
    let connected = connecting.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
    let stream = connected.map_err(|source| FetchError::Connect {
        address: address.to_string(),
        source,
    })?;
    exchange_over(stream, address, method, path, body).await
}

/// Sends one request on an open connection. Fails on a connection error or a timeout.
pub async fn exchange_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<(StatusCode, String), FetchError> {
    exchange_within(TIMEOUT, stream, address, method, path, body).await
}

async fn exchange_within(
    limit: Duration,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    address: &str,
    method: Method,
    path: &str,
    body: String,
) -> Result<(StatusCode, String), FetchError> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header("host", address).body(Bytes::from(body));
    let reason = match timeout(limit, send(stream, request)).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {limit:?}"),
    };
    Err(FetchError::Exchange {
        address: address.to_string(),
        path: path.to_string(),
        reason,
    })
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    request: http::Result<Request<Bytes>>,
) -> Result<(StatusCode, String), Box<dyn std::error::Error + Send + Sync>> {
    let response = http1::exchange(stream, request?, MAX_RESPONSE_BYTES).await?;
    let text = String::from_utf8_lossy(response.body()).into_owned();
    Ok((response.status(), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_times_out_if_the_server_hangs() {
        let (client, _server) = tokio::io::duplex(1024);
        let limit = Duration::from_millis(10);
        let request = exchange_within(limit, client, "a:1", Method::GET, "/status", String::new());
        let error = request.await.expect_err("no response was sent");
        let expected = "request to a:1 for /status failed: no response within 10ms";
        assert_eq!(error.to_string(), expected);
    }
}
