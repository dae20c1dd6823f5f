//! Converts message heads between the proxy's internal representation and HTTP/2: `maille/1`
//! between sidecars, and plain HTTP/2 with all other peers.

use super::failure::Failure;
use super::stream_target::StreamTarget;
use super::upgrade::Upgrade;
use crate::h1_syntax::Verbatim;
use crate::transport;
use crate::transport::{ClientPings, ServerKind};
use h2::ext::Protocol;
use http::header::{CONTENT_LENGTH, HOST, UPGRADE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, Version, request, response};
use proxy_rules::filter::ClientIp;

/// The payload type of a `maille/1` stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    /// Opaque bytes.
    Tcp,
    /// An HTTP exchange.
    Http,
}

/// The fields of `maille/1` in the head of a stream.
#[derive(Debug)]
pub struct StreamInfo {
    /// The destination.
    pub target: StreamTarget,
    /// The payload type.
    pub kind: StreamKind,
}

/// A request extension: the client sent it over HTTP/2, on a connection with these pings.
#[derive(Debug, Clone)]
pub(super) struct FromHttp2(pub(super) ClientPings);

/// Converts a request for `server`. `port` is the target port if that is a sidecar.
pub(super) fn prepare_request(
    request: &mut request::Parts,
    server: ServerKind,
    port: Option<&HeaderValue>,
    upgrade: Option<&Upgrade>,
) -> Result<(), Failure> {
    let is_sidecar = server == ServerKind::Proxy;
    let (headers, extensions) = (&mut request.headers, &mut request.extensions);
    transport::strip_mesh_headers(headers);
    if upgrade.is_some() {
        hide_length(headers, is_sidecar);
    }
    if !add_verbatim(headers, extensions.remove(), is_sidecar) {
        return Err(Failure::BadRequest);
    }
    if is_sidecar && let Some(ClientIp(address)) = extensions.remove() {
        headers
            .extend(HeaderValue::try_from(address.to_string()).map(|it| (transport::CLIENT, it)));
    }
    if let Some(Upgrade(Some(protocol))) = upgrade {
        let method = std::mem::replace(&mut request.method, Method::CONNECT);
        if method != Method::GET {
            headers
                .extend(HeaderValue::try_from(method.as_str()).map(|it| (transport::METHOD, it)));
        }
        extensions.insert(Protocol::from(protocol.to_str().unwrap_or_default()));
    }
    if let Some(port) = port {
        headers.insert(transport::PORT, port.clone());
        match request.version {
            Version::HTTP_2 => drop(headers.insert(transport::FORM, transport::HTTP_2)),
            Version::HTTP_10 => drop(headers.insert(transport::FORM, transport::HTTP_10)),
            _ => {}
        }
    } else {
        host_to_authority(request);
    }
    // `h2` accepts a target without an authority only from HTTP/1, whose `Host` stays a header.
    request.version = Version::HTTP_11;
    Ok(())
}

/// Returns false if the body has a transfer coding that cannot be signalled to the recipient.
fn add_verbatim(headers: &mut HeaderMap, verbatim: Option<Verbatim>, is_sidecar: bool) -> bool {
    match verbatim {
        Some(verbatim) if is_sidecar => verbatim.insert_into(headers),
        Some(verbatim) => return !verbatim.has_transfer_coding(),
        None => {}
    }
    true
}

/// Hides a `Content-Length` that does not describe the DATA frames of its stream.
fn hide_length(headers: &mut HeaderMap, is_sidecar: bool) {
    let length = headers.remove(CONTENT_LENGTH).filter(|_| is_sidecar);
    headers.extend(length.map(|length| (transport::LENGTH, length)));
}

/// Moves `Host` to `:authority`, where an HTTP/2 application expects it.
fn host_to_authority(request: &mut request::Parts) {
    if request.uri.authority().is_some() {
        return;
    }
    let host = request.headers.get(HOST).map(HeaderValue::as_bytes);
    let Some(authority) = host.and_then(|host| Authority::try_from(host).ok()) else {
        return;
    };
    let mut uri = std::mem::take(&mut request.uri).into_parts();
    uri.scheme = Some(Scheme::HTTP);
    uri.authority = Some(authority);
    uri.path_and_query
        .get_or_insert_with(|| PathAndQuery::from_static("/"));
    if let Ok(uri) = Uri::from_parts(uri) {
        request.uri = uri;
        request.headers.remove(HOST);
    }
}

/// Restores a request that a sidecar has sent. Returns `None` if it is not valid `maille/1`.
pub fn restore_request(request: &mut request::Parts, pings: ClientPings) -> Option<StreamInfo> {
    let (headers, extensions) = (&mut request.headers, &mut request.extensions);
    let target = StreamTarget::parse(&headers.remove(transport::PORT)?)?;
    let form = headers.remove(transport::FORM);
    let (version, kind) = match form.as_ref().map(HeaderValue::as_bytes) {
        None => (Version::HTTP_11, StreamKind::Http),
        Some(b"http/1.0") => (Version::HTTP_10, StreamKind::Http),
        Some(b"h2") => (Version::HTTP_2, StreamKind::Http),
        Some(b"tcp") => (Version::HTTP_2, StreamKind::Tcp),
        Some(_) => return None,
    };
    if version == Version::HTTP_2 {
        extensions.insert(FromHttp2(pings));
    } else if let Some(verbatim) = Verbatim::take_from(headers) {
        extensions.insert(verbatim);
    }
    if let Some(address) = headers.remove(transport::CLIENT) {
        extensions.insert(ClientIp(address.to_str().ok()?.parse().ok()?));
    }
    // Any other length would announce a body that the stream does not carry.
    if let Some(length) = headers
        .remove(transport::LENGTH)
        .filter(|length| length == "0")
        && request.method == Method::CONNECT
    {
        headers.insert(CONTENT_LENGTH, length);
    }
    request.version = version;
    restore_upgrade(request)?;
    Some(StreamInfo { target, kind })
}

/// Turns an extended CONNECT into the upgrade that it stands for, and marks a plain CONNECT.
pub(super) fn restore_upgrade(request: &mut request::Parts) -> Option<()> {
    let protocol = request.extensions.remove::<Protocol>();
    let method = request.headers.remove(transport::METHOD);
    if let Some(protocol) = protocol {
        let mut offered = protocol.as_str().split(',');
        // An application that switched to h2c would receive requests that no policy has seen.
        if offered.any(|token| token.trim().eq_ignore_ascii_case("h2c")) {
            return None;
        }
        let protocol = HeaderValue::from_bytes(protocol.as_str().as_bytes()).ok()?;
        request.method = match method {
            None => Method::GET,
            Some(method) => Method::from_bytes(method.as_bytes()).ok()?,
        };
        request.extensions.insert(Upgrade(Some(protocol)));
    } else if request.method == Method::CONNECT {
        request.extensions.insert(Upgrade(None));
    }
    Some(())
}

/// The properties of a stream's client that determine the format of its responses.
#[derive(Debug, Clone, Copy)]
pub struct Recipient {
    is_sidecar: bool,
    /// Whether the stream is a CONNECT to HTTP/2, but a HEAD request to the application.
    is_head_upgrade: bool,
}

impl Recipient {
    pub(super) const APPLICATION: Self = Self {
        is_sidecar: false,
        is_head_upgrade: false,
    };

    /// Describes the sidecar that sent `request`, after [`restore_request`].
    pub fn sidecar(request: &request::Parts) -> Self {
        Self {
            is_sidecar: true,
            is_head_upgrade: request.method == Method::HEAD
                && request.extensions.get::<Upgrade>().is_some(),
        }
    }

    pub(super) fn understands_verbatim(self) -> bool {
        self.is_sidecar
    }

    /// Converts the head of an interim or a final response.
    pub(super) fn prepare(self, response: &mut response::Parts) -> Result<(), Failure> {
        let headers = &mut response.headers;
        // An application must not forge its sidecar's headers.
        if transport::has_mesh_headers(headers) {
            headers.remove(transport::UPGRADE);
            headers.remove(transport::LENGTH);
            Verbatim::take_from(headers);
        }
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            response.status = StatusCode::OK;
            let accepted = headers.remove(UPGRADE);
            headers.extend(accepted.map(|accepted| (transport::UPGRADE, accepted)));
        }
        if self.is_head_upgrade {
            hide_length(headers, self.is_sidecar);
        }
        if !add_verbatim(headers, response.extensions.remove(), self.is_sidecar) {
            return Err(Failure::BadResponse);
        }
        response.version = Version::HTTP_2;
        Ok(())
    }
}

/// Restores an interim or a final response that `server` has sent.
pub(super) fn restore_response(
    response: &mut response::Parts,
    server: ServerKind,
    upgrade: Option<&Upgrade>,
) {
    let headers = &mut response.headers;
    if server == ServerKind::Proxy {
        if let Some(verbatim) = Verbatim::take_from(headers) {
            response.extensions.insert(verbatim);
        }
        if let Some(length) = upgrade.and_then(|_| headers.remove(transport::LENGTH)) {
            headers.insert(CONTENT_LENGTH, length);
        }
    }
    if let (Some(Upgrade(Some(offered))), StatusCode::OK) = (upgrade, response.status) {
        // From a sidecar, a 200 without this header comes from an application that has declined.
        // From any other server, it accepts the upgrade (RFC 8441 §5).
        let accepted = match server {
            ServerKind::Proxy => headers.remove(transport::UPGRADE),
            ServerKind::Other => Some(offered.clone()),
        };
        if let Some(accepted) = accepted {
            headers.insert(UPGRADE, accepted);
            response.status = StatusCode::SWITCHING_PROTOCOLS;
        }
    }
}
