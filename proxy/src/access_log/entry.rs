//! The access log entry of a request or opaque connection in flight.

use super::line;
use super::writer::AccessLog;
use crate::snapshot::AccessLogFormat;
use http::header::{AsHeaderName, HOST, REFERER, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Version};
use jiff::Timestamp;
use prometheus_client::metrics::counter::Counter;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The reason logged when the client did not wait for the complete response.
const CANCELLED: &str = "cancelled";
/// The reason logged when the response was cut short.
const RESET: &str = "reset";

/// The client and destination of an inbound connection.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    /// The client's socket address.
    pub address: SocketAddr,
    /// The client's verified identity, or `None` for plaintext.
    pub peer: Option<Arc<str>>,
    /// `<namespace>/<workload>:<port>`.
    pub service: Arc<str>,
}

/// The record of a request or opaque connection in flight. Writes its log line on drop.
#[derive(Debug)]
pub struct AccessLogEntry {
    log: AccessLog,
    format: AccessLogFormat,
    pub(super) time: Timestamp,
    pub(super) started: Instant,
    pub(super) caller: ConnectionInfo,
    /// `None` for an opaque connection.
    pub(super) request_info: Option<RequestInfo>,
    pub(super) status: Option<u16>,
    pub(super) grpc_status: Option<u32>,
    pub(super) first_byte: Option<Instant>,
    pub(super) reason: Option<&'static str>,
    pub(super) policy: Option<Box<str>>,
    pub(super) audit: Option<Box<str>>,
    /// Bytes from the client on this request or connection. Not registered as a metric.
    pub received: Counter,
    /// Bytes to the client.
    pub sent: Counter,
}

/// The logged fields of a request. Copied, because the originals would pin the read buffer.
#[derive(Debug)]
pub(super) struct RequestInfo {
    pub(super) protocol: &'static str,
    pub(super) method: Box<str>,
    pub(super) path: Option<Box<str>>,
    pub(super) host: Option<Box<str>>,
    pub(super) user_agent: Option<Box<str>>,
    pub(super) referer: Option<Box<str>>,
    pub(super) request_id: Option<Box<str>>,
    pub(super) traceparent: Option<Box<str>>,
}

impl AccessLog {
    /// Starts an entry for a request.
    pub fn request<B>(
        &self,
        format: AccessLogFormat,
        caller: ConnectionInfo,
        request: &Request<B>,
    ) -> Box<AccessLogEntry> {
        let (uri, headers) = (request.uri(), request.headers());
        let authority = uri.authority().map(|authority| authority.as_str().into());
        let request_info = RequestInfo {
            protocol: protocol(request.version()),
            method: request.method().as_str().into(),
            path: uri.path_and_query().map(|path| path.as_str().into()),
            host: authority.or_else(|| header(headers, HOST)),
            user_agent: header(headers, USER_AGENT),
            referer: header(headers, REFERER),
            request_id: header(headers, REQUEST_ID),
            traceparent: header(headers, TRACEPARENT),
        };
        self.entry(format, caller, Some(request_info))
    }

    /// Starts an entry for an opaque connection.
    pub fn connection(
        &self,
        format: AccessLogFormat,
        caller: ConnectionInfo,
    ) -> Box<AccessLogEntry> {
        self.entry(format, caller, None)
    }

    fn entry(
        &self,
        format: AccessLogFormat,
        caller: ConnectionInfo,
        request_info: Option<RequestInfo>,
    ) -> Box<AccessLogEntry> {
        Box::new(AccessLogEntry {
            log: self.clone(),
            format,
            time: Timestamp::now(),
            started: Instant::now(),
            caller,
            request_info,
            status: None,
            grpc_status: None,
            first_byte: None,
            reason: None,
            policy: None,
            audit: None,
            received: Counter::default(),
            sent: Counter::default(),
        })
    }
}

impl AccessLogEntry {
    /// Records the authorization policy that made the decision.
    pub fn set_policy(&mut self, policy: Option<&str>) {
        self.policy = policy.map(Into::into);
    }

    /// Records the audit-mode policy that would have denied the request.
    pub fn set_audit_policy(&mut self, policy: Option<&str>) {
        self.audit = policy.map(Into::into);
    }

    /// Records the response head. `reason` is set if the proxy generated the response.
    pub fn set_response<B>(&mut self, response: &http::Response<B>, reason: Option<&'static str>) {
        self.status = Some(response.status().as_u16());
        self.reason = reason;
        if reason.is_none() {
            self.first_byte = Some(Instant::now());
        }
    }

    /// Records the final gRPC status.
    pub fn set_grpc_status(&mut self, status: u32) {
        self.grpc_status = Some(status);
    }

    /// Records why the proxy ended the request or connection.
    pub fn set_reason(&mut self, reason: &'static str) {
        self.reason = Some(reason);
    }

    /// Records that the response was cut short.
    pub fn mark_reset(&mut self) {
        self.reason.get_or_insert(RESET);
    }

    /// Records that the client did not read the whole response.
    pub fn mark_cancelled(&mut self) {
        self.reason.get_or_insert(CANCELLED);
    }
}

impl Drop for AccessLogEntry {
    fn drop(&mut self) {
        if self.request_info.is_some() && self.status.is_none() {
            self.mark_cancelled();
        }
        self.log.write(match self.format {
            AccessLogFormat::Apache => line::apache(self),
            AccessLogFormat::Json => line::json(self),
        });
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

/// Decodes a header value as UTF-8, falling back to Latin-1.
fn header_text(value: &HeaderValue) -> Box<str> {
    let bytes = value.as_bytes();
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}
