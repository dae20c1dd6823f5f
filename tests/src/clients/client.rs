//! A minimal HTTP client without pooling or retries: one request per connection, fully read.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::net::TcpStream;

/// Far above every timeout that a test sets.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A fully read response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
    pub trailers: HeaderMap,
}

impl HttpResponse {
    /// Returns a header's values joined by commas, or an empty string.
    pub fn header(&self, name: &str) -> String {
        let values = self.headers.get_all(name).iter();
        values
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns `grpc-status` from the trailers or a trailers-only response, or an empty string.
    pub fn grpc_status(&self) -> String {
        let name = "grpc-status";
        let found = self.trailers.get(name).or_else(|| self.headers.get(name));
        let text = found.and_then(|value| value.to_str().ok());
        text.unwrap_or_default().to_owned()
    }

    /// Parses the request that the test server echoed. Fails if the response has another source.
    pub fn echoed(&self) -> anyhow::Result<EchoedRequest> {
        let json = serde_json::from_str(&self.body);
        json.map(EchoedRequest).with_context(|| {
            format!(
                "the response is not from the application: {} {}",
                self.status, self.body
            )
        })
    }
}

/// A request as the test server received it.
#[derive(Debug, Clone)]
pub struct EchoedRequest(pub Value);

impl EchoedRequest {
    /// Returns a field as text: `server`, `method`, `path`, `version`, `attempt` or `body`.
    pub fn field(&self, name: &str) -> String {
        match &self.0[name] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }
    }

    /// Returns a received header's values joined by commas, or an empty string.
    pub fn header(&self, name: &str) -> String {
        let pairs = self.0["headers"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let values = pairs
            .iter()
            .filter(|pair| pair[0] == name)
            .filter_map(|pair| pair[1].as_str());
        values.collect::<Vec<_>>().join(",")
    }
}

/// Sends a `GET` over HTTP/1. Fails if there is no response.
pub async fn get(address: SocketAddr, path: &str) -> anyhow::Result<HttpResponse> {
    let request = Request::get(path).header("host", address.to_string());
    send(address, request.body(Full::default())?).await
}

/// Sends a request over HTTP/1. Fails if there is no response.
pub async fn send(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<HttpResponse> {
    with_timeout(async {
        let io = TokioIo::new(TcpStream::connect(address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await?;
        let driver = tokio::spawn(connection);
        let response = read(sender.send_request(request).await?).await;
        driver.abort();
        response
    })
    .await
}

/// Sends a request over HTTP/2 with prior knowledge. Fails if there is no response.
pub async fn send_h2(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<HttpResponse> {
    with_timeout(async {
        let io = TokioIo::new(TcpStream::connect(address).await?);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await?;
        let driver = tokio::spawn(connection);
        let response = read(sender.send_request(request).await?).await;
        driver.abort();
        response
    })
    .await
}

/// Makes a gRPC call written as `/shop.Cart/Add name=value`. Fails if there is no response.
pub async fn call_grpc(address: SocketAddr, line: &str) -> anyhow::Result<HttpResponse> {
    let mut words = line.split_whitespace();
    let path = words.next().unwrap_or_default();
    let mut request = Request::post(format!("http://service.test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in words.filter_map(|word| word.split_once('=')) {
        request = request.header(name, value.as_bytes());
    }
    let body = Full::new(Bytes::from_static(b"\0\0\0\0\x05hello"));
    send_h2(address, request.body(body)?).await
}

pub(crate) async fn read(response: Response<Incoming>) -> anyhow::Result<HttpResponse> {
    let (head, body) = response.into_parts();
    let body = body
        .collect()
        .await
        .context("the response body is truncated")?;
    let trailers = body.trailers().cloned().unwrap_or_default();
    let body = String::from_utf8_lossy(&body.to_bytes()).into_owned();
    Ok(HttpResponse {
        status: head.status.as_u16(),
        headers: head.headers,
        body,
        trailers,
    })
}

pub(crate) async fn with_timeout<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::time::timeout(TIMEOUT, work)
        .await
        .with_context(|| format!("no response within {TIMEOUT:?}"))?
}
