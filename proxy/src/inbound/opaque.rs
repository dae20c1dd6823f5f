//! An opaque connection towards the application: whether it gets there, and what is counted and logged of it until it ends.

use super::port::PortView;
use super::request::Caller;
use crate::access_log::Entry;
use crate::detect::{FirstLine, HiddenRequest};
use crate::http::Failure;
use crate::metrics::{ConnectionLabels, ConnectionMetrics, Direction, OpenConnection};
use crate::snapshot::Protocol;
use crate::tcp::Stream;
use std::io;

/// Why it does not get to the application.
#[derive(Debug, thiserror::Error)]
pub(super) enum TurnedAway {
    #[error("denied by policy")]
    Denied,
    #[error("received non-HTTP data on an HTTP port")]
    NotHttp,
    #[error("cannot connect to the application")]
    Connect(#[source] io::Error),
    #[error("the client disconnected before sending data")]
    Client(#[from] io::Error),
}

impl TurnedAway {
    /// None: nobody has failed.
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
    /// A connection to the application for one that its rules let in.
    pub(super) async fn connect(&self) -> Result<Stream, TurnedAway> {
        if !self.allows(None) {
            return Err(TurnedAway::Denied);
        }
        let Some(application) = &self.application else {
            return Err(TurnedAway::Connect(io::ErrorKind::AddrNotAvailable.into()));
        };
        let connected = application.connect().await.map(Stream::new);
        connected.map_err(|error| TurnedAway::Connect(io::Error::other(error)))
    }

    /// What is to be seen of the first line. Where it is declared that nobody sends requests none is looked for.
    pub(super) fn first_line(&self) -> FirstLine {
        match self.policy.protocol {
            Protocol::Tcp | Protocol::Tls => FirstLine::OVER,
            _ => FirstLine::EMPTY,
        }
    }
}

/// What there is of it beside its bytes.
pub(super) struct Opaque {
    open: OpenConnection,
    entry: Option<Box<Entry>>,
}

impl Opaque {
    pub(super) fn metrics(&self) -> &ConnectionMetrics {
        &self.open.metrics
    }

    /// It has ended, and perhaps not by itself.
    pub(super) fn ended(mut self, caller: &Caller, view: &PortView, outcome: io::Result<()>) {
        let Err(error) = outcome else { return };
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
            entry.ended(failure.name());
        }
    }
}

impl Caller {
    /// One that the application has taken.
    pub(super) fn opaque(&self, view: &PortView) -> Opaque {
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
            open.metrics.read.count_in(&entry.received);
            open.metrics.written.count_in(&entry.sent);
        }
        Opaque { open, entry }
    }

    /// Whether one that began with `first` is kept out as it is not HTTP and its port is. The application would take it for HTTP all
    /// the same, if it can, and believe whatever it says of who sends it.
    pub(super) fn keeps_out(&self, view: &PortView, first: &[u8]) -> bool {
        let kept_out = view.policy.protocol.is_http();
        // Whoever has said nothing has only looked whether somebody listens.
        if kept_out && !first.is_empty() {
            self.turned_away(view, &TurnedAway::NotHttp);
        }
        kept_out
    }

    /// One that does not get to the application.
    pub(super) fn turned_away(&self, view: &PortView, error: &TurnedAway) {
        tracing::debug!(%error, port = view.port, "rejected an opaque connection");
        if let Some(failure) = error.failure() {
            let metrics = &self.inbound.shared.metrics;
            metrics.error(Direction::Inbound, &view.service, failure.name());
            self.log_refused(view, failure);
        }
    }

    /// Its line in the access log.
    pub(super) fn log_refused(&self, view: &PortView, failure: Failure) {
        if let Some(mut entry) = self.connection_entry(view) {
            entry.ended(failure.name());
            if failure == Failure::Denied {
                entry.judged(view.policy_of_connection());
            }
        }
    }

    fn connection_entry(&self, view: &PortView) -> Option<Box<Entry>> {
        let log = &self.inbound.shared.access_log;
        Some(log.connection(view.access_log()?, self.logged(view)))
    }
}
