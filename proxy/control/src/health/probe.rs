//! TCP and HTTP health checks, and the error type of all checks.

use std::error::Error;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};

const MAX_STATUS_LINE: usize = 1_024;

/// The reason why a health check failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HealthCheckError {
    #[error("cannot reach the application: {0}")]
    Io(#[from] io::Error),
    #[error("the TLS handshake failed: {0}")]
    Tls(io::Error),
    #[error("the workload has no certificate for the check yet")]
    NoCertificate,
    #[error("the application returned status {0}")]
    Status(u16),
    #[error("the response is not HTTP")]
    NotHttp,
    #[error("more than {0} redirects")]
    Redirects(usize),
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    #[error("cannot reach the application: {}", root_cause(.0))]
    Connect(tonic::transport::Error),
    #[error("the gRPC health status is {0}")]
    NotServing(&'static str),
    #[error("the application does not implement the gRPC health service (grpc.health.v1.Health)")]
    NoHealthService,
    #[error("the gRPC health service does not know the service {0:?}")]
    NoSuchService(String),
    #[error("the gRPC health check failed: {text} ({code:?})")]
    Rpc { code: tonic::Code, text: String },
    #[error("cannot start the command: {0}")]
    Start(io::Error),
    #[error("the command failed with {status}{}{output}", if .output.is_empty() { "" } else { "; output: " })]
    Exit { status: ExitStatus, output: String },
}

/// Returns the innermost cause, because tonic's own message is only "transport error".
fn root_cause(error: &tonic::transport::Error) -> String {
    let mut cause: &dyn Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Succeeds if the application accepts a connection.
pub(super) async fn tcp(address: impl ToSocketAddrs) -> Result<(), HealthCheckError> {
    TcpStream::connect(address).await?;
    Ok(())
}

/// Succeeds if `GET path` returns a status from 200 to 399.
pub(super) async fn http(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
) -> Result<(), HealthCheckError> {
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: {host}\r\nuser-agent: maille-proxy\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut line = Vec::new();
    while !line.contains(&b'\n') {
        if line.len() > MAX_STATUS_LINE || stream.read_buf(&mut line).await? == 0 {
            return Err(HealthCheckError::NotHttp);
        }
    }
    match parse_status(&line).ok_or(HealthCheckError::NotHttp)? {
        200..=399 => Ok(()),
        other => Err(HealthCheckError::Status(other)),
    }
}

fn parse_status(line: &[u8]) -> Option<u16> {
    let line = line.split(|byte| *byte == b'\n').next()?;
    let mut fields = str::from_utf8(line).ok()?.split_ascii_whitespace();
    fields
        .next()
        .filter(|version| version.starts_with("HTTP/1."))?;
    fields.next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::net::TcpListener;

    /// Runs one HTTP check against a server that sends the given response.
    async fn check(response: &'static str, expected: &str) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let application = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 1024];
            let length = stream.read(&mut request).await.unwrap();
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let stream = TcpStream::connect(address).await.unwrap();
        let outcome = match http(stream, "web.test", "/up?x=1").await {
            Ok(()) => "healthy".to_owned(),
            Err(failure) => failure.to_string(),
        };
        assert_eq!(outcome, expected, "for {response:?}");
        let request = application.await.unwrap();
        assert!(request.starts_with("GET /up?x=1 HTTP/1.1\r\nhost: web.test\r\n"));
    }

    #[tokio::test]
    async fn status_code_determines_health() {
        check("HTTP/1.1 200 OK\r\n\r\n", "healthy").await;
        check("HTTP/1.0 302 Found\r\n\r\n", "healthy").await;
        check(
            "HTTP/1.1 503 No\r\n\r\n",
            "the application returned status 503",
        )
        .await;
        check("SSH-2.0-x\r\n", "the response is not HTTP").await;
        check("", "the response is not HTTP").await;
    }

    #[tokio::test]
    async fn closed_port_is_unhealthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(tcp(address).await.is_ok());
        drop(listener);
        assert!(matches!(tcp(address).await, Err(HealthCheckError::Io(_))));
    }
}
