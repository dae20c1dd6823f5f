//! What is known of a request or an opaque connection until its end.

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
/// Why there is no whole answer: the client did not wait for it.
const CANCELLED: &str = "cancelled";
/// The answer broke off.
const RESET: &str = "reset";

/// Who called what.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    /// The other end of the connection.
    pub address: SocketAddr,
    /// The verified identity; none for plain text.
    pub peer: Option<Arc<str>>,
    /// `<namespace>/<workload>:<port>`.
    pub service: Arc<str>,
}

/// A request or an opaque connection under way. Dropped, it is a line.
#[derive(Debug)]
pub struct AccessLogEntry {
    log: AccessLog,
    format: AccessLogFormat,
    pub(super) time: Timestamp,
    pub(super) started: Instant,
    pub(super) caller: ConnectionInfo,
    /// None: an opaque connection.
    pub(super) request_info: Option<RequestInfo>,
    pub(super) status: Option<u16>,
    pub(super) grpc_status: Option<u32>,
    pub(super) first_byte: Option<Instant>,
    pub(super) reason: Option<&'static str>,
    pub(super) policy: Option<Box<str>>,
    pub(super) audit: Option<Box<str>>,
    /// Bytes from the client. This connection's or request's alone, and in no registry.
    pub received: Counter,
    /// Bytes to the client.
    pub sent: Counter,
}

/// What a request says. Copied: its own texts would hold on to the buffer that they were read into.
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
    /// A request has come.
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

    /// An opaque connection has come.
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
    /// A policy of this name has decided.
    pub fn set_policy(&mut self, policy: Option<&str>) {
        self.policy = policy.map(Into::into);
    }

    /// A policy of this name would have refused it, if it were more than a rehearsal.
    pub fn set_audit_policy(&mut self, policy: Option<&str>) {
        self.audit = policy.map(Into::into);
    }

    /// The head of the answer is there. `reason`: the proxy gives it itself.
    pub fn set_response<B>(&mut self, response: &http::Response<B>, reason: Option<&'static str>) {
        self.status = Some(response.status().as_u16());
        self.reason = reason;
        if reason.is_none() {
            self.first_byte = Some(Instant::now());
        }
    }

    /// It was gRPC and ended with this status.
    pub fn set_grpc_status(&mut self, status: u32) {
        self.grpc_status = Some(status);
    }

    /// The proxy ends it.
    pub fn set_reason(&mut self, reason: &'static str) {
        self.reason = Some(reason);
    }

    /// The answer did not come to its end.
    pub fn mark_reset(&mut self) {
        self.reason.get_or_insert(RESET);
    }

    /// The client did not take the answer to its end.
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

/// As Envoy calls them.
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

/// What is no UTF-8 is taken byte by byte, as Latin 1.
fn header_text(value: &HeaderValue) -> Box<str> {
    let bytes = value.as_bytes();
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}
