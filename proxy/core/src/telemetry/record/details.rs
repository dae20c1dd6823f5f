//! The parts of a record that are collected only on demand, because they allocate.

use http::header::{AsHeaderName, HOST, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, Version};
use jiff::Timestamp;
use prometheus_client::metrics::counter::Counter;
use proxy_rules::snapshot::LoggedHeader;

/// The wall-clock time, request head and byte counts of a request or connection.
#[derive(Debug)]
pub struct RecordDetails {
    /// When the record was started.
    pub time: Timestamp,
    /// `None` for a connection.
    pub head: Option<RequestHead>,
    /// Bytes from the client. Not registered as a metric.
    pub received: Counter,
    /// Bytes to the client.
    pub sent: Counter,
}

impl RecordDetails {
    /// Starts the details now.
    pub fn new(head: Option<RequestHead>) -> Box<Self> {
        Box::new(Self {
            time: Timestamp::now(),
            head,
            received: Counter::default(),
            sent: Counter::default(),
        })
    }
}

/// The recorded fields of a request. Copied, because the originals would pin the read buffer.
#[derive(Debug)]
pub struct RequestHead {
    pub protocol: &'static str,
    pub method: Box<str>,
    pub path: Option<Box<str>>,
    pub host: Option<Box<str>>,
    pub user_agent: Option<Box<str>>,
    pub referer: Option<Box<str>>,
    pub request_id: Option<Box<str>>,
    pub traceparent: Option<Box<str>>,
    /// The first value of each header that the access log adds.
    pub logged_headers: Vec<Option<Box<str>>>,
    /// All headers, if the request may be tapped. They do pin the read buffer.
    pub headers: HeaderMap,
}

impl RequestHead {
    /// Copies the fields of `request`.
    pub fn new<B>(request: &Request<B>) -> Self {
        let (uri, headers) = (request.uri(), request.headers());
        let authority = uri.authority().map(|authority| authority.as_str().into());
        Self {
            protocol: protocol(request.version()),
            method: request.method().as_str().into(),
            path: uri.path_and_query().map(|path| path.as_str().into()),
            host: authority.or_else(|| header(headers, HOST)),
            user_agent: header(headers, USER_AGENT),
            referer: header(headers, REFERER),
            request_id: header(headers, "x-request-id"),
            traceparent: header(headers, "traceparent"),
            logged_headers: Vec::new(),
            headers: HeaderMap::new(),
        }
    }

    /// Copies the values of the headers that the access log adds.
    pub(crate) fn copy_logged(&mut self, headers: &HeaderMap, logged: &[LoggedHeader]) {
        let values = logged.iter().map(|it| header(headers, &it.name));
        self.logged_headers = values.collect();
    }
}

/// Returns the HTTP version as Envoy names it.
fn protocol(version: Version) -> &'static str {
    match version {
        Version::HTTP_2 => "HTTP/2",
        Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    }
}

fn header(headers: &HeaderMap, name: impl AsHeaderName) -> Option<Box<str>> {
    headers.get(name).map(header_text)
}

/// Decodes a header value as UTF-8. Invalid bytes become U+FFFD.
pub(crate) fn header_text(value: &HeaderValue) -> Box<str> {
    String::from_utf8_lossy(value.as_bytes()).into()
}
