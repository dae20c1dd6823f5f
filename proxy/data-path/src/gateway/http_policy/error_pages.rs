//! Replaces the content of an error response with a page from a Service. The request for the page
//! has the headers that ingress-nginx sends to its custom error backend.

use super::{REAL_IP, REQUEST_ID};
use crate::gateway::GatewayServer;
use crate::router::ClientInfo;
use http::header::{ACCEPT, ACCEPT_LANGUAGE, CONTENT_RANGE, HOST, SET_COOKIE, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use proxy_rules::edge::headers::strip;
use proxy_rules::filter::FORWARDED_FOR;
use proxy_rules::snapshot::ErrorPages;
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{Body, ERROR_HEADER};
use std::sync::Arc;
use tokio::time::Instant;

const CODE: HeaderName = HeaderName::from_static("x-code");
const FORMAT: HeaderName = HeaderName::from_static("x-format");
const ORIGINAL_URI: HeaderName = HeaderName::from_static("x-original-uri");
/// The client's headers that the Service gets. Credentials are not among them.
const COPIED: [HeaderName; 6] = [
    HOST,
    ACCEPT,
    ACCEPT_LANGUAGE,
    FORWARDED_FOR,
    REAL_IP,
    REQUEST_ID,
];
/// The headers that describe the replaced content, apart from `Content-*`.
const CONTENT_METADATA: [&str; 5] = [
    "accept-ranges",
    "digest",
    "etag",
    "last-modified",
    "repr-digest",
];
/// The headers by which caches would treat the error as they treat the page, which may be public
/// and long-lived. A validator would let them keep the error after the backend has recovered.
const CACHING: [&str; 9] = [
    "accept-ranges",
    "age",
    "cache-control",
    "cdn-cache-control",
    "content-location",
    "etag",
    "expires",
    "last-modified",
    "surrogate-control",
];

/// The parts of a request that its error page depends on.
pub(super) struct PageRequest<'a> {
    pages: &'a ErrorPages,
    is_head: bool,
    headers: HeaderMap,
}

impl<'a> PageRequest<'a> {
    pub(super) fn new(pages: &'a ErrorPages, head: &Parts) -> Self {
        let copy = |name: HeaderName| head.headers.get(&name).map(|value| (name, value.clone()));
        let mut headers: HeaderMap = COPIED.into_iter().filter_map(copy).collect();
        headers.extend(head.headers.get(ACCEPT).map(|it| (FORMAT, it.clone())));
        let target = head.uri.path_and_query();
        let target = target.and_then(|it| HeaderValue::from_bytes(it.as_str().as_bytes()).ok());
        headers.extend(target.map(|it| (ORIGINAL_URI, it)));
        Self {
            pages,
            is_head: head.method == Method::HEAD,
            headers,
        }
    }

    pub(super) fn covers(&self, status: StatusCode) -> bool {
        self.pages.statuses.contains(&status.as_u16().into())
    }

    /// Leaves the response as it is if the Service has no page for it.
    pub(super) async fn replace(
        self,
        server: &GatewayServer,
        service: &Arc<str>,
        response: &mut Response<Body>,
    ) {
        let status = response.status();
        let mut request = Request::new(Body::empty());
        *request.headers_mut() = self.headers;
        request.headers_mut().insert(CODE, status.as_u16().into());
        if self.is_head {
            *request.method_mut() = Method::HEAD;
        }
        let (router, snapshot) = (&server.router, server.shared.snapshot(Arc::clone));
        // The router retains the load balancer, with its connections.
        let mut destination = router.bind(service.clone(), Some(&self.pages.routes), &snapshot);
        destination.is_internal = true;
        let client = ClientInfo::default();
        let page = router
            .route(&destination, &client, request, Instant::now())
            .await;
        let is_page = page.status() == status || page.status().is_success();
        if is_page && !page.headers().contains_key(ERROR_HEADER) {
            replace_content(response, page);
        }
    }
}

/// Retains the status, and headers such as `Retry-After`, `WWW-Authenticate` and those of CORS.
fn replace_content(response: &mut Response<Body>, page: Response<Body>) {
    let (mut page, content) = page.into_parts();
    let headers = response.headers_mut();
    strip(headers, |name| {
        let is_about_content = name.starts_with("content-")
            && !name.starts_with("content-security-")
            && name != CONTENT_RANGE;
        is_about_content || name == ERROR_HEADER || CONTENT_METADATA.contains(&name)
    });
    strip(&mut page.headers, |name| CACHING.contains(&name));
    // The Service gets these, and its own `Vary` may name only their copy `X-Format`.
    page.headers
        .append(VARY, HeaderValue::from_static("Accept, Accept-Language"));
    for name in [SET_COOKIE, VARY] {
        for value in headers.get_all(&name) {
            page.headers.append(&name, value.clone());
        }
    }
    headers.extend(page.headers);
    response.extensions_mut().remove::<Verbatim>();
    // The original's guard stays, so the record has the error and its reason.
    response.body_mut().adapt(|_| content);
}
