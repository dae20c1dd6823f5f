//! Converts a gateway's requests to the protocol of their backend. A sidecar keeps the protocol
//! that the application chose, but a gateway's client knows nothing about the backend.

use http::header::{CONTENT_LENGTH, HOST};
use http::uri::Scheme;
use http::{HeaderName, HeaderValue, Method, Request, Uri, Version};
use http_body::Body as _;
use proxy_rules::redirect::PreservedTarget;
use proxy_rules::snapshot::Cluster;
use proxy_wire::http::{Body, ConnectionAuth, Upgrade, is_grpc};
use xds_api::gateway::GRPC_ROUTE_HEADER;

static GRPC_ROUTE: HeaderName = HeaderName::from_static(GRPC_ROUTE_HEADER);

/// A request extension for a call that needs HTTP/2, whatever its backend declares. Unlike the
/// route's header, it is still there when an unsent request goes to another endpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GrpcCall;

/// The protocol that one endpoint requires of a gateway.
#[derive(Debug)]
pub(super) struct GatewayBackend {
    is_http2: bool,
    /// Whether the gateway originates TLS, to a Service or to an external host.
    is_https: bool,
}

impl GatewayBackend {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let is_https = match &cluster.external {
            Some(external) => external.tls.is_some(),
            None => cluster.backend_tls.is_some(),
        };
        Self {
            is_http2: cluster.is_http2,
            is_https,
        }
    }

    /// Converts a request that has its target in origin form, and a `Host` header.
    pub(super) fn convert(&self, request: &mut Request<Body>) {
        if let Some(target) = request.extensions_mut().remove::<PreservedTarget>()
            && *request.uri() == target.normalized
        {
            *request.uri_mut() = target.original;
        }
        if request.headers_mut().remove(&GRPC_ROUTE).is_some() && is_grpc(request.headers()) {
            request.extensions_mut().insert(GrpcCall);
        }
        let upgrade = request.extensions().get::<Upgrade>();
        // Few servers accept WebSockets over HTTP/2, and none connection-based authentication.
        let needs_http1 = upgrade.is_some_and(|upgrade| !upgrade.is_optional())
            || request.extensions().get::<ConnectionAuth>().is_some();
        let was_http2 = request.version() == Version::HTTP_2;
        // The client has no say: it could make requests fail, and so get endpoints ejected.
        if !needs_http1 && (self.is_http2 || request.extensions().get::<GrpcCall>().is_some()) {
            *request.version_mut() = Version::HTTP_2;
            if self.is_https
                && let Some(uri) = https_uri(request)
            {
                *request.uri_mut() = uri;
                request.headers_mut().remove(HOST);
            }
            return;
        }
        *request.version_mut() = Version::HTTP_11;
        // Some servers respond 411 to these methods without a length (RFC 9110 §8.6).
        let expects_body = matches!(
            *request.method(),
            Method::POST | Method::PUT | Method::PATCH
        );
        if was_http2 && expects_body && request.body().is_end_stream() {
            let length = request.headers_mut().entry(CONTENT_LENGTH);
            length.or_insert(HeaderValue::from_static("0"));
        }
    }
}

/// Returns the target with a `:scheme`, which servers compare with the transport.
fn https_uri(request: &Request<Body>) -> Option<Uri> {
    let uri = Uri::builder()
        .scheme(Scheme::HTTPS)
        .authority(request.headers().get(HOST)?.as_bytes())
        .path_and_query(request.uri().path_and_query()?.clone());
    uri.build().ok()
}
