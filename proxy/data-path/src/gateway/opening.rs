//! Opens a connection: reads its PROXY header, selects its listener, terminates TLS and detects the
//! HTTP version. The caller applies the header timeout to all of that.

use super::client::EdgeClient;
use super::client_certificate::{CertificateCache, ClientCertificate};
use super::limits::ConnectionPermit;
use super::opaque::OpaqueRoute;
use super::proxy_protocol::{self, ProxyHeader};
use super::termination::{HTTP2_ALPN, KeyExchange};
use bytes::{Bytes, BytesMut};
use proxy_rules::snapshot::{ClientValidation, Gateway, GatewayPort, ListenerProtocol};
use proxy_wire::detect::sni::{SniResult, parse_sni};
use proxy_wire::http::Failure;
use proxy_wire::tcp::Stream;
use proxy_wire::tls::resumed;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

/// The reads in which a PROXY header or a ClientHello must arrive, because each parses it again.
/// The longest ClientHello fills 31 of the smallest TCP segments.
const MAX_READS: usize = 64;
/// The HTTP/2 connection preface, as far as no HTTP/1 request begins with it (RFC 9113 §3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";
/// The first byte of a ClientHello.
const TLS_HANDSHAKE: u8 = 0x16;

/// A connection that is ready for its traffic.
#[derive(Debug)]
pub(super) enum Opened {
    Http1(Stream, Option<Box<TlsSession>>),
    Http2(Stream, Option<Box<TlsSession>>),
    Opaque(Stream, Box<OpaqueRoute>),
    /// A connection from a peered mesh, with its SNI.
    Passthrough(Stream, String),
}

/// The results of an HTTPS client's handshake.
#[derive(Debug)]
pub(super) struct TlsSession {
    /// Empty if there is no SNI.
    pub(super) server_name: String,
    /// The validation that the client has passed.
    pub(super) validation: Option<Arc<ClientValidation>>,
    pub(super) client_chain: Vec<CertificateDer<'static>>,
    certificate: CertificateCache,
}

impl TlsSession {
    /// Returns the client's certificate, if it has one and its listener still asks for it.
    pub(super) fn client_certificate(&self, port: &GatewayPort) -> Option<Arc<ClientCertificate>> {
        self.client_chain.first()?;
        self.certificate
            .get(&self.client_chain, self.validation(port)?)
    }

    /// Returns the current validation of the session's listener.
    pub(super) fn validation<'a>(
        &self,
        port: &'a GatewayPort,
    ) -> Option<&'a Arc<ClientValidation>> {
        port.validation(port.listener(&self.server_name)?)
    }
}

/// The reason why a connection was not opened.
#[derive(Debug)]
pub(super) enum OpenError {
    /// There is nothing more to record. Health checks of load balancers connect and disconnect.
    Closed,
    /// The gateway rejects the connection, with this name.
    Rejected(&'static str),
}

pub(super) async fn open(
    client: &mut EdgeClient,
    permit: &mut ConnectionPermit,
    gateway: Arc<Gateway>,
    mut stream: Stream,
) -> Result<Opened, OpenError> {
    let edge = gateway.edge;
    if edge.proxy_protocol {
        let (header, bytes) = read_prefix(&mut stream, proxy_protocol::parse).await?;
        let ProxyHeader::Valid {
            source,
            is_https,
            length,
        } = header
        else {
            return Err(OpenError::Rejected("proxy_protocol"));
        };
        stream.unread(bytes.slice(length..));
        if let Some(source) = source {
            client.has_dialled_https = is_https;
            client.address = SocketAddr::new(source.ip().to_canonical(), source.port());
            tracing::debug!(source = %client.address, "read a PROXY header");
        }
    }
    let limit = edge.max_connections_per_client;
    if limit < edge.max_connections && !permit.assign(client.address.ip(), limit) {
        return Err(OpenError::Rejected("client_connection_limit"));
    }
    let port = gateway.port(client.port).ok_or(OpenError::Closed)?;
    let listener = port.listeners.first().ok_or(OpenError::Closed)?;
    match listener.protocol {
        ListenerProtocol::Http => {
            let (is_http2, bytes) = read_prefix(&mut stream, is_http2).await?;
            stream.unread(bytes);
            Ok(http(stream, is_http2, None))
        }
        ListenerProtocol::Tcp => {
            let route = OpaqueRoute::select(client, listener, "");
            Ok(Opened::Opaque(stream, route.ok_or(OpenError::Closed)?))
        }
        ListenerProtocol::Peering => {
            let server_name = peek_server_name(&mut stream).await?;
            Ok(Opened::Passthrough(stream, server_name))
        }
        _ => open_tls(client, &gateway, port, stream).await,
    }
}

async fn open_tls(
    client: &EdgeClient,
    gateway: &Arc<Gateway>,
    port: &GatewayPort,
    mut stream: Stream,
) -> Result<Opened, OpenError> {
    let server_name = peek_server_name(&mut stream).await?;
    tracing::debug!(server_name = server_name.as_str(), "read a ClientHello");
    let listener = port.listener(&server_name);
    let listener = listener.ok_or(OpenError::Rejected(Failure::NoRoute.name()))?;
    let mut route = None;
    if listener.protocol != ListenerProtocol::Https {
        // Before the handshake, so that a connection without a route costs no signature.
        let selected = OpaqueRoute::select(client, listener, &server_name);
        let selected = selected.ok_or(OpenError::Closed)?;
        if !listener.protocol.terminates_tls() {
            return Ok(Opened::Opaque(stream, selected));
        }
        route = Some(selected);
    }
    let metrics = &client.server.shared.metrics;
    let failed = |error: String| {
        tracing::debug!(error, client = %client.address, "TLS handshake with a client failed");
        metrics.handshake("gateway", "failed");
        OpenError::Rejected(Failure::Tls.name())
    };
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream.into_io()).await;
    let start = start.map_err(|error| failed(error.to_string()))?;
    let exchange = KeyExchange::for_client(&start.client_hello());
    let config = client.server.tls_config(gateway, port, listener, exchange);
    let config = config.map_err(|error| failed(error.to_string()))?;
    let tls = start.into_stream(config).await;
    let tls = tls.map_err(|error| failed(error.to_string()))?;
    let state = tls.get_ref().1;
    metrics.handshake("gateway", if resumed(state) { "resumed" } else { "full" });
    let is_http2 = state.alpn_protocol() == Some(HTTP2_ALPN);
    let client_chain = state.peer_certificates().unwrap_or_default().to_vec();
    let mut stream = Stream::new(TlsStream::Server(tls));
    if let Some(route) = route {
        return Ok(Opened::Opaque(stream, route));
    }
    let has_data = poll_fn(|context| stream.poll_readable(context)).await;
    if !has_data.unwrap_or(false) {
        return Err(OpenError::Closed);
    }
    let session = TlsSession {
        server_name,
        validation: port.validation(listener).cloned(),
        client_chain,
        certificate: CertificateCache::default(),
    };
    Ok(http(stream, is_http2, Some(Box::new(session))))
}

/// Returns the SNI, and leaves the ClientHello unread.
async fn peek_server_name(stream: &mut Stream) -> Result<String, OpenError> {
    let (server_name, hello) = read_prefix(stream, server_name).await?;
    if hello.first() != Some(&TLS_HANDSHAKE) {
        return Err(OpenError::Rejected("not_tls"));
    }
    stream.unread(hello);
    Ok(server_name)
}

fn http(stream: Stream, is_http2: bool, session: Option<Box<TlsSession>>) -> Opened {
    if is_http2 {
        Opened::Http2(stream, session)
    } else {
        Opened::Http1(stream, session)
    }
}

/// Reads until `parse` has a result. Also returns all the bytes that were read.
async fn read_prefix<T>(
    stream: &mut Stream,
    parse: fn(&[u8]) -> Option<T>,
) -> Result<(T, Bytes), OpenError> {
    let mut prefix = BytesMut::new();
    for _ in 0..MAX_READS {
        let bytes = stream.read().await.ok().flatten();
        prefix.extend_from_slice(&bytes.ok_or(OpenError::Closed)?);
        if let Some(parsed) = parse(&prefix) {
            return Ok((parsed, prefix.freeze()));
        }
    }
    Err(OpenError::Rejected("header_timeout"))
}

fn is_http2(bytes: &[u8]) -> Option<bool> {
    let is_http2 = bytes.starts_with(HTTP2_PREFACE);
    (is_http2 || !HTTP2_PREFACE.starts_with(bytes)).then_some(is_http2)
}

/// Returns the SNI once the ClientHello is complete. It is empty if there is none.
fn server_name(bytes: &[u8]) -> Option<String> {
    match parse_sni(bytes) {
        SniResult::Incomplete => None,
        SniResult::Found(name) => Some(name),
        SniResult::Absent => Some(String::new()),
    }
}
