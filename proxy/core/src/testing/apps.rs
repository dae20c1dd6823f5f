//! Test servers and clients that are unaware of the mesh.

use super::listener;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// A timeout that no passing test should reach.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a TCP server that handles connections concurrently.
pub fn raw<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = listener();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// Starts a server that sends a greeting, then echoes all input once the client half-closes.
pub fn greeter() -> SocketAddr {
    raw(|mut stream| async move {
        stream.write_all(b"220 ready\r\n").await.unwrap();
        let mut received = Vec::new();
        stream.read_to_end(&mut received).await.ok();
        stream.write_all(&received).await.ok();
    })
}

/// Checks that a `greeter` still responds after the client has half-closed.
pub async fn half_close(mut client: impl AsyncRead + AsyncWrite + Unpin) {
    let mut greeting = [0; 11];
    client.read_exact(&mut greeting).await.unwrap();
    assert_eq!(&greeting, b"220 ready\r\n");
    client.write_all(b"EHLO me\r\n").await.unwrap();
    client.shutdown().await.unwrap();
    let mut rest = String::new();
    let reading = tokio::time::timeout(TEST_TIMEOUT, client.read_to_string(&mut rest));
    reading.await.unwrap().unwrap();
    assert_eq!(rest, "EHLO me\r\n");
}

/// Starts a server for both HTTP/1 and HTTP/2.
pub fn http<F, B>(handler: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static) -> SocketAddr
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    raw(move |stream| {
        let handler = handler.clone();
        let service = service_fn(move |request| {
            let handler = handler(request);
            async move { Ok::<_, Infallible>(handler.await) }
        });
        async move {
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            // Connections break when the test finishes.
            builder
                .serve_connection_with_upgrades(TokioIo::new(stream), service)
                .await
                .ok();
        }
    })
}

/// Starts a server that responds with the request line, the sorted headers and the body.
pub fn echo_server() -> SocketAddr {
    http(|request| async move {
        let (parts, body) = request.into_parts();
        let mut lines = vec![format!(
            "{} {} {:?}",
            parts.method, parts.uri, parts.version
        )];
        let header = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
            format!("{name}: {}", value.to_str().unwrap())
        };
        let mut headers: Vec<_> = parts.headers.iter().map(header).collect();
        headers.sort();
        lines.extend(headers);
        let collected = body.collect().await.unwrap();
        let trailers = collected.trailers().cloned();
        lines.push(String::from_utf8_lossy(&collected.to_bytes()).into_owned());
        if let Some(trailers) = trailers {
            lines.extend(
                trailers
                    .iter()
                    .map(header)
                    .map(|line| format!("trailer {line}")),
            );
        }
        Response::new(Full::new(Bytes::from(lines.join("\n"))))
    })
}

/// Sends raw bytes and reads until the server closes the connection.
pub async fn send_raw(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut response))
        .await
        .expect("timed out reading the response")
        .ok();
    String::from_utf8_lossy(&response).into_owned()
}

/// Sends a GET on a new connection, and returns the status and the body.
pub async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let response = send_raw(
        address,
        &format!("GET {path} HTTP/1.1\r\nhost: api.demo.mesh\r\nconnection: close\r\n\r\n"),
    )
    .await;
    let status = response
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    let body = response
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_owned());
    (status.unwrap_or(0), body.unwrap_or(response))
}

/// Waits until a condition is true.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}
