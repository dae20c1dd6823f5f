//! The client of one connection to a gateway, and the records of that connection.

use super::GatewayServer;
use crate::balance::hash;
use crate::router::ClientInfo;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::Party;
use proxy_core::telemetry::recorder::Recorder;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A client and the port that it has connected to.
#[derive(Debug, Clone)]
pub(super) struct EdgeClient {
    pub(super) server: Arc<GatewayServer>,
    /// The port in the Gateway, without `portOffset`.
    pub(super) port: u16,
    /// The source of the connection, or the one in its PROXY header.
    pub(super) address: SocketAddr,
    /// Whether a PROXY header names port 443. On a plaintext listener, that means that the load
    /// balancer has terminated TLS.
    pub(super) has_dialled_https: bool,
    /// The gateway's own address on the connection.
    pub(super) local: IpAddr,
    /// The port's label in metrics and records.
    pub(super) service: Arc<str>,
}

impl EdgeClient {
    /// Starts recording the connection.
    pub(super) fn record_connection(&self) -> Box<Recorder> {
        let shared = &self.server.shared;
        let mut recorder = shared.record_connection(Direction::Outbound, &self.service);
        recorder.record.client.address = Some(self.address);
        recorder.record.is_ingress = true;
        recorder
    }

    /// Makes the access log include the connection, if that log is enabled.
    pub(super) fn log(&self, recorder: &mut Recorder) {
        let shared = &self.server.shared;
        if let Some(config) = shared.snapshot(|it| it.inbound.as_ref()?.access_log.clone()) {
            recorder.log_to(&shared.access_log, &config);
        }
    }

    /// Records that the gateway has rejected or closed the connection.
    pub(super) fn record_rejection(&self, reason: &'static str) {
        let mut recorder = self.record_connection();
        self.log(&mut recorder);
        recorder.fail(reason);
    }
}

/// Returns the router's view of a client at `address`.
pub(super) fn client_info(address: SocketAddr) -> ClientInfo {
    let hash = match address.ip() {
        IpAddr::V4(it) => hash(&it.octets()),
        IpAddr::V6(it) => hash(&it.octets()),
    };
    let party = Party {
        address: Some(address),
        identity: None,
    };
    ClientInfo {
        party,
        hash,
        dialled: None,
    }
}
