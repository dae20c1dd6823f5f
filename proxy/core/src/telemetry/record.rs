//! The record of one request or connection, inbound or outbound. The data path fills it in, and
//! [`crate::telemetry::recorder`] passes it to every consumer when the request or connection
//! completes.

mod deadline;
mod details;
mod in_flight;
mod log;
mod operation;
mod outcome;
mod spans;

pub(crate) use deadline::grpc_deadline;
pub(crate) use details::header_text;
pub(crate) use details::{RecordDetails, RequestHead};
pub(crate) use in_flight::{InFlight, OpenGroup};
pub(crate) use operation::operation;
pub(crate) use outcome::Outcome;
pub use proxy_rules::failure::{DENIED, RATE_LIMITED, UNAUTHENTICATED};

use crate::telemetry::metrics::{Direction, is_grpc_server_error};
use crate::telemetry::trace::{RequestTrace, TraceId};
use http::StatusCode;
use proxy_rules::snapshot::Endpoint;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// What happened to one request or connection.
#[derive(Debug)]
pub struct Record {
    /// Whether the workload is the server or the client.
    pub direction: Direction,
    /// Whether this is a request or a connection.
    pub kind: RecordKind,
    /// The destination's label, such as `<namespace>/<name>:<port>`. Empty if it is unknown.
    pub service: Arc<str>,
    /// The client.
    pub client: Party,
    /// The endpoint of the last attempt, or this workload if the traffic is inbound.
    pub server: Party,
    /// The namespace and name of the endpoint of the last attempt.
    pub server_workload: Option<(Arc<str>, Arc<str>)>,
    /// The host that the client asked for, if the destination is outside the mesh.
    pub host: Option<Arc<str>>,
    /// Whether the last attempt reached a sidecar that reports its inbound traffic.
    pub is_reported_by_server: bool,
    /// The reason for which the server's sidecar failed or denied the outbound traffic.
    pub server_reason: Option<&'static str>,
    /// The gRPC method, or the HTTP method and path template. See [`operation`].
    pub operation: Option<Arc<str>>,
    /// The name of the route that matched.
    pub route: Option<Arc<str>>,
    /// The cluster of the backend that was selected.
    pub backend: Option<Arc<str>>,
    /// The number of attempts, including retries and failovers.
    pub attempts: u32,
    /// The authorization policy that decided.
    pub policy: Option<Box<str>>,
    /// The audit-mode policy that would have denied.
    pub audit: Option<Box<str>>,
    /// The HTTP status. `None` if there was no response.
    pub status: Option<StatusCode>,
    /// The gRPC status.
    pub grpc_status: Option<u32>,
    /// Why the request or connection did not complete normally.
    pub reason: Option<EndReason>,
    /// The trace that the request belongs to, if it is sampled.
    pub trace_id: Option<TraceId>,
    /// The spans of a sampled request, until it completes.
    pub trace: Option<Box<RequestTrace>>,
    /// Whether the proxy sent the request for itself, as it does to export spans.
    pub is_internal: bool,
    /// Whether the client is that of an ingress gateway, and so outside the mesh.
    pub is_ingress: bool,
    /// The arrival of the request head, or of the connection.
    pub started: Instant,
    /// The time until the server's response head.
    pub first_byte: Option<Duration>,
    /// The time until completion.
    pub duration: Duration,
    /// The fields that cost too much to collect unless a consumer needs them.
    pub details: Option<Box<RecordDetails>>,
    /// Counts the request or connection as open, once it has been passed on.
    pub in_flight: Option<InFlight>,
}

/// The subject of a [`Record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// An HTTP request.
    Http,
    /// A gRPC request.
    Grpc,
    /// An opaque connection, or traffic that was rejected before it was routed or authorized.
    Connection,
}

/// One end of a request or connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Party {
    /// The socket address, if it is known.
    pub address: Option<SocketAddr>,
    /// The SPIFFE ID, or `None` for a party outside the mesh.
    pub identity: Option<Arc<str>>,
}

/// The reason why a request or connection did not complete normally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// The proxy failed or rejected it, with this name.
    Failed(&'static str),
    /// The client sent plaintext to a port that requires mTLS.
    Plaintext,
    /// A policy change denied an open connection.
    Revoked,
    /// The response was cut short.
    Reset,
    /// The client did not wait for the complete response.
    Cancelled,
}

impl EndReason {
    /// Returns the name in the access log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed(name) => name,
            Self::Plaintext | Self::Revoked => DENIED,
            Self::Reset => "reset",
            Self::Cancelled => "cancelled",
        }
    }

    /// Returns the label in `maille_errors_total`, or `None` if that metric does not count it.
    pub fn error_label(self) -> Option<&'static str> {
        match self {
            Self::Failed(name) => Some(name),
            Self::Plaintext => Some("plaintext"),
            Self::Revoked | Self::Reset | Self::Cancelled => None,
        }
    }
}

impl Record {
    /// Starts a record now.
    pub fn new(direction: Direction, kind: RecordKind, service: Arc<str>) -> Self {
        Self {
            direction,
            kind,
            service,
            client: Party::default(),
            server: Party::default(),
            server_workload: None,
            host: None,
            is_reported_by_server: false,
            server_reason: None,
            operation: None,
            route: None,
            backend: None,
            attempts: 0,
            policy: None,
            audit: None,
            status: None,
            grpc_status: None,
            reason: None,
            trace_id: None,
            trace: None,
            is_internal: false,
            is_ingress: false,
            started: Instant::now(),
            first_byte: None,
            duration: Duration::ZERO,
            details: None,
            in_flight: None,
        }
    }

    /// Records an attempt to reach `endpoint`.
    pub fn attempt(&mut self, endpoint: &Endpoint) {
        self.attempts += 1;
        self.server_workload = Some((endpoint.namespace.clone(), endpoint.workload.clone()));
        self.server = Party {
            address: Some(endpoint.address),
            identity: endpoint.mesh.as_ref().map(|mesh| mesh.identity.clone()),
        };
        self.log_attempt();
    }

    /// Records an attempt that ended before an endpoint was picked.
    pub fn unsent_attempt(&mut self) {
        self.attempts += 1;
        self.server = Party::default();
        self.server_workload = None;
        self.is_reported_by_server = false;
    }

    /// Returns whether a connection neither opened nor failed. Protocol detection starts such a
    /// record, and abandons it when it finds HTTP.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.kind == RecordKind::Connection && self.in_flight.is_none() && self.reason.is_none()
    }

    /// Returns the party at the other end from this workload.
    pub fn peer(&self) -> &Party {
        match self.direction {
            Direction::Inbound => &self.client,
            Direction::Outbound => &self.server,
        }
    }

    /// Returns the status that the client saw, as a code of `StatusCounts`.
    pub fn status_code(&self) -> Option<u32> {
        let http = self.status.map(|status| u32::from(status.as_u16()));
        // gRPC treats an undefined code as UNKNOWN (2).
        let defined = |code| if code <= 16 { code } else { 2 };
        self.grpc_status.map(defined).or(http)
    }

    /// Returns whether the proxy failed the request, or its body or gRPC status reports a failure.
    pub fn has_failed(&self) -> bool {
        matches!(self.reason, Some(EndReason::Failed(_) | EndReason::Reset))
            || self.grpc_status.is_some_and(is_grpc_server_error)
    }
}
