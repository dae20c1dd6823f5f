//! Inbound opaque (TCP) connections: authorization, and the records of their outcome.

use super::port::PortView;
use super::request::InboundCaller;
use crate::rate_limit::RateLimiter;
use proxy_core::telemetry::record::{EndReason, RecordKind};
use proxy_core::telemetry::recorder::Recorder;
use proxy_rules::snapshot::Protocol;
use proxy_wire::http::Failure;
use proxy_wire::tcp::{FirstLine, HiddenRequest, Stream, VersionlessRequests};
use std::io;

/// The reason why a connection does not reach the application.
#[derive(Debug, thiserror::Error)]
pub(super) enum RejectReason {
    #[error("denied by policy")]
    Denied,
    #[error("received non-HTTP data on an HTTP port")]
    NotHttp,
    #[error("cannot connect to the application")]
    Connect(#[source] io::Error),
    #[error("the client disconnected before sending data")]
    Client(#[from] io::Error),
}

impl RejectReason {
    /// Returns the failure to record, or `None` if the client only disconnected.
    pub(super) fn failure(&self) -> Option<Failure> {
        match self {
            Self::Denied => Some(Failure::Denied),
            Self::NotHttp => Some(Failure::NotHttp),
            Self::Connect(_) => Some(Failure::Connect),
            Self::Client(_) => None,
        }
    }
}

impl PortView {
    /// Authorizes the connection and connects to the application.
    pub(super) async fn connect(&self) -> Result<Stream, RejectReason> {
        if !self.allows(None) {
            return Err(RejectReason::Denied);
        }
        let Some(application) = &self.application else {
            return Err(RejectReason::Connect(
                io::ErrorKind::AddrNotAvailable.into(),
            ));
        };
        let connected = application.connect().await.map(Stream::new);
        connected.map_err(|error| RejectReason::Connect(io::Error::other(error)))
    }

    /// Returns the initial state of the check for a hidden HTTP request. Ports that are declared
    /// opaque skip the check.
    pub(super) fn first_line(&self, limiter: &RateLimiter) -> FirstLine {
        if matches!(self.policy.protocol, Protocol::Tcp | Protocol::Tls) {
            return FirstLine::DONE;
        }
        if !self.rejects_versionless_requests() {
            return FirstLine::EMPTY;
        }
        // Without an identity header, such a request can bypass only a rate limit. Elsewhere it
        // may be the health check of a load balancer, or a command of Redis.
        if self.limits_detected_requests() && limiter.is_http_port(self.port) {
            FirstLine::rejecting(VersionlessRequests::All)
        } else {
            FirstLine::rejecting(VersionlessRequests::WithIdentity)
        }
    }
}

/// Returns the reason to record for a relay that ended with `error`, if the proxy ended it.
pub(super) fn relay_reason(error: &io::Error) -> Option<EndReason> {
    if error
        .get_ref()
        .is_some_and(|cause| cause.is::<HiddenRequest>())
    {
        return Some(EndReason::Failed(Failure::NotHttp.name()));
    }
    (error.kind() == io::ErrorKind::PermissionDenied).then_some(EndReason::Revoked)
}

impl InboundCaller {
    /// Starts recording a connection to the port.
    pub(super) fn record_connection(&self, view: &PortView) -> Box<Recorder> {
        let shared = &self.inbound.shared;
        let record = self.record(view, RecordKind::Connection);
        let mut recorder = Recorder::connection(record, &shared.metrics, &view.traffic);
        if let Some(config) = view.access_log() {
            recorder.log_to(&shared.access_log, config);
        }
        recorder
    }

    /// Returns whether to reject a non-HTTP connection because its port is HTTP. The application
    /// might still parse it as HTTP, and trust a forged client identity.
    pub(super) fn reject_non_http(&self, view: &PortView, prefix: &[u8]) -> bool {
        let is_rejected = view.policy.protocol.is_http();
        // A client that sent nothing was only checking whether the port is open.
        if is_rejected && !prefix.is_empty() {
            self.record_rejection(view, &RejectReason::NotHttp);
        }
        is_rejected
    }

    /// Counts and logs a connection that does not reach the application.
    pub(super) fn record_rejection(&self, view: &PortView, error: &RejectReason) {
        tracing::debug!(%error, port = view.port, "rejected an opaque connection");
        let Some(failure) = error.failure() else {
            return;
        };
        let mut recorder = self.record_connection(view);
        if failure == Failure::Denied {
            view.record_connection_verdict(&mut recorder.record);
        }
        recorder.fail(failure.name());
    }
}
