//! Inbound opaque (TCP) connections: authorization, metrics and access logging.

use super::port::PortView;
use super::request::InboundCaller;
use crate::access_log::AccessLogEntry;
use crate::http::Failure;
use crate::metrics::{ConnectionLabels, ConnectionMetrics, Direction, OpenConnection};
use crate::snapshot::Protocol;
use crate::tcp::Stream;
use crate::tcp::{FirstLine, HiddenRequest};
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
    pub(super) fn first_line(&self) -> FirstLine {
        match self.policy.protocol {
            Protocol::Tcp | Protocol::Tls => FirstLine::DONE,
            _ => FirstLine::EMPTY,
        }
    }
}

/// The metrics and access log entry of an open opaque connection.
pub(super) struct OpaqueConnection {
    open: OpenConnection,
    entry: Option<Box<AccessLogEntry>>,
}

impl OpaqueConnection {
    pub(super) fn metrics(&self) -> &ConnectionMetrics {
        &self.open.metrics
    }

    /// Records the outcome of the relay.
    pub(super) fn finish(
        mut self,
        caller: &InboundCaller,
        view: &PortView,
        result: io::Result<()>,
    ) {
        let Err(error) = result else { return };
        tracing::debug!(%error, "opaque connection failed");
        let cause = error.get_ref();
        let failure = if cause.is_some_and(|cause| cause.is::<HiddenRequest>()) {
            let metrics = &caller.inbound.shared.metrics;
            metrics.error(Direction::Inbound, &view.service, Failure::NotHttp.name());
            Failure::NotHttp
        } else if error.kind() == io::ErrorKind::PermissionDenied {
            Failure::Denied
        } else {
            return;
        };
        if let Some(entry) = &mut self.entry {
            entry.set_reason(failure.name());
        }
    }
}

impl InboundCaller {
    /// Starts tracking a connection that the application has accepted.
    pub(super) fn track_opaque(&self, view: &PortView) -> OpaqueConnection {
        let peer = self.peer.as_ref();
        let metrics = &self.inbound.shared.metrics;
        let mut open = metrics.connection(&ConnectionLabels {
            direction: Direction::Inbound,
            service: view.service.to_string(),
            protocol: "tcp",
            tls: if peer.is_some() { "mesh" } else { "none" },
            peer: peer.map_or_else(String::new, |peer| peer.id.to_string()),
        });
        let entry = self.connection_entry(view);
        if let Some(entry) = &entry {
            open.metrics.read.add_counter(&entry.received);
            open.metrics.written.add_counter(&entry.sent);
        }
        OpaqueConnection { open, entry }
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
        if let Some(failure) = error.failure() {
            let metrics = &self.inbound.shared.metrics;
            metrics.error(Direction::Inbound, &view.service, failure.name());
            self.log_rejection(view, failure);
        }
    }

    /// Writes the access log entry of a rejected connection.
    pub(super) fn log_rejection(&self, view: &PortView, failure: Failure) {
        if let Some(mut entry) = self.connection_entry(view) {
            entry.set_reason(failure.name());
            if failure == Failure::Denied {
                entry.set_policy(view.connection_policy());
            }
        }
    }

    fn connection_entry(&self, view: &PortView) -> Option<Box<AccessLogEntry>> {
        let log = &self.inbound.shared.access_log;
        Some(log.connection(view.access_log()?, self.log_info(view)))
    }
}
