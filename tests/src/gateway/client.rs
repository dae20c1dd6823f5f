//! A client outside the mesh: HTTP/1 or HTTP/2, with or without TLS, on connections that the test
//! can keep open.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::clients::client;
use crate::clients::client::HttpResponse;
use crate::mesh::{self, HOST};
use crate::wait;

/// A backend's registration is followed by a health check and two xDS pushes.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The HTTP version of a client. Without TLS, HTTP/2 uses prior knowledge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpVersion {
    Http1,
    Http2,
}

/// The settings with which a client connects to a listener.
#[derive(Debug, Clone)]
pub struct EdgeClient {
    pub address: SocketAddr,
    pub version: HttpVersion,
    /// `None` for plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The SNI, which is also the name that the certificate must have.
    pub server_name: String,
    /// The address to connect from. Default: chosen by the kernel.
    pub source: Option<IpAddr>,
    /// Bytes that precede everything else, such as a PROXY protocol header.
    pub preamble: Vec<u8>,
}

/// An open HTTP connection. Dropping it closes the connection.
#[derive(Debug)]
pub struct EdgeConnection {
    /// The server's leaf certificate. `None` for plaintext.
    pub certificate: Option<CertificateDer<'static>>,
    sender: Sender,
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl EdgeClient {
    /// Describes a plaintext HTTP/1 client.
    pub fn http(address: SocketAddr) -> EdgeClient {
        EdgeClient {
            address,
            version: HttpVersion::Http1,
            tls: None,
            server_name: HOST.to_owned(),
            source: None,
            preamble: Vec::new(),
        }
    }

    /// Describes an HTTP/1 client that uses TLS.
    pub fn https(address: SocketAddr, tls: Arc<ClientConfig>) -> EdgeClient {
        EdgeClient {
            tls: Some(tls),
            ..EdgeClient::http(address)
        }
    }

    /// Returns a copy with this HTTP version.
    #[must_use]
    pub fn with_version(&self, version: HttpVersion) -> EdgeClient {
        EdgeClient {
            version,
            ..self.clone()
        }
    }

    /// Opens a TCP connection and sends the preamble.
    pub async fn open_tcp(&self) -> anyhow::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        if let Some(source) = self.source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        let connected = socket.connect(self.address).await;
        let mut tcp = connected.with_context(|| format!("connecting to {}", self.address))?;
        tcp.set_nodelay(true)?;
        tcp.write_all(&self.preamble).await?;
        Ok(tcp)
    }

    /// Opens a TLS connection without speaking HTTP on it. Fails for a plaintext client.
    pub async fn open_tls(&self) -> anyhow::Result<TlsStream<TcpStream>> {
        let tls = self
            .tls
            .as_deref()
            .context("the client has no TLS config")?;
        let mut config = tls.clone();
        config.alpn_protocols = match self.version {
            HttpVersion::Http1 => vec![b"http/1.1".to_vec()],
            HttpVersion::Http2 => vec![b"h2".to_vec()],
        };
        let name = ServerName::try_from(self.server_name.clone())?;
        let tcp = self.open_tcp().await?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, tcp);
        let stream = handshake.await.context("the TLS handshake failed")?;
        ensure!(
            self.version == HttpVersion::Http1 || stream.get_ref().1.alpn_protocol().is_some(),
            "the server did not negotiate HTTP/2"
        );
        Ok(stream)
    }

    /// Opens an HTTP connection. Fails if the server rejects it or does not respond.
    pub async fn connect(&self) -> anyhow::Result<EdgeConnection> {
        let (certificate, sender) = if self.tls.is_some() {
            let stream = client::with_timeout(self.open_tls()).await?;
            let chain = stream.get_ref().1.peer_certificates();
            let leaf = chain.and_then(|chain| chain.first()).cloned();
            (leaf, start_http(stream, self.version).await?)
        } else {
            let stream = client::with_timeout(self.open_tcp()).await?;
            (None, start_http(stream, self.version).await?)
        };
        Ok(EdgeConnection {
            certificate,
            sender,
        })
    }

    /// Sends a request in the syntax of [`mesh::request`] on a new connection. Fails if there is no
    /// response.
    pub async fn send_line(&self, line: &str) -> anyhow::Result<HttpResponse> {
        self.connect().await?.send_line(line).await
    }

    /// Repeats a request until its response has this status. Fails on timeout.
    pub async fn await_status(&self, line: &str, status: u16) -> anyhow::Result<HttpResponse> {
        let condition = format!("`{line}` at {} gets {status}", self.address);
        wait::until(&condition, REACHABLE_TIMEOUT, async || {
            let response = self.send_line(line).await?;
            ensure!(response.status == status, "{response:?}");
            anyhow::Ok(response)
        })
        .await
    }
}

impl EdgeConnection {
    /// Sends a request in the syntax of [`mesh::request`]. Fails if there is no response.
    pub async fn send_line(&mut self, line: &str) -> anyhow::Result<HttpResponse> {
        let response = self.send(mesh::request(line)?).await;
        response.with_context(|| line.to_owned())
    }

    /// Sends a request that has a path and a `Host` header. Fails if there is no response.
    pub async fn send(&mut self, request: Request<Full<Bytes>>) -> anyhow::Result<HttpResponse> {
        client::with_timeout(self.exchange(request)).await
    }

    async fn exchange(
        &mut self,
        mut request: Request<Full<Bytes>>,
    ) -> anyhow::Result<HttpResponse> {
        let response = match &mut self.sender {
            Sender::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Sender::Http2(sender) => {
                let is_tls = self.certificate.is_some();
                let scheme = if is_tls { "https" } else { "http" };
                let host = request.headers_mut().remove("host");
                let host = host.context("the request has no host")?;
                let uri = format!("{scheme}://{}{}", host.to_str()?, request.uri());
                *request.uri_mut() = uri.parse()?;
                sender.ready().await?;
                sender.send_request(request).await?
            }
        };
        client::read(response).await
    }

    /// Returns another handle of an HTTP/2 connection, or `None` for HTTP/1.
    pub fn share(&self) -> Option<EdgeConnection> {
        match &self.sender {
            Sender::Http1(_) => None,
            Sender::Http2(sender) => Some(EdgeConnection {
                certificate: self.certificate.clone(),
                sender: Sender::Http2(sender.clone()),
            }),
        }
    }
}

async fn start_http<S>(stream: S, version: HttpVersion) -> anyhow::Result<Sender>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let io = TokioIo::new(stream);
    match version {
        HttpVersion::Http1 => {
            let (sender, connection) = http1::handshake::<_, Full<Bytes>>(io).await?;
            tokio::spawn(connection);
            Ok(Sender::Http1(sender))
        }
        HttpVersion::Http2 => {
            let handshake = http2::handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), io);
            let (sender, connection) = handshake.await?;
            tokio::spawn(connection);
            Ok(Sender::Http2(sender))
        }
    }
}
