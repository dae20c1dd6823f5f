//! The attributes by which traffic is counted, and their conversion to the protocol's messages.

use crate::metrics::Direction;
use crate::record::{Outcome, Record, RecordKind};
use std::net::IpAddr;
use std::sync::Arc;
use xds_api::maille::v1 as api;

/// The name of the route of a Service without routes.
const DEFAULT_ROUTE: &str = "default";

/// The key of a flow. It names only the peer, because the controller knows this workload.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct FlowKey {
    direction: Direction,
    kind: RecordKind,
    outcome: Outcome,
    is_mtls: bool,
    is_reported_by_server: bool,
    identity: Option<Arc<str>>,
    address: Option<IpAddr>,
    workload: Option<(Arc<str>, Arc<str>)>,
    host: Option<Arc<str>>,
    port: u16,
    service: Option<Arc<str>>,
    backend: Option<Arc<str>>,
    route: Option<Arc<str>>,
    operation: Option<Arc<str>>,
    policy: Option<Box<str>>,
    audit: Option<Box<str>>,
}

impl FlowKey {
    pub(super) fn new(record: &Record) -> Self {
        let (peer, is_outbound) = (record.peer(), record.direction == Direction::Outbound);
        Self {
            direction: record.direction,
            kind: record.kind,
            outcome: record.outcome(),
            is_mtls: peer.identity.is_some(),
            is_reported_by_server: record.is_reported_by_server,
            identity: peer.identity.clone(),
            address: peer.address.map(|address| address.ip().to_canonical()),
            workload: record.server_workload.clone(),
            host: record.host.clone(),
            port: record.server.address.map_or(0, |address| address.port()),
            // A gateway's client calls no Service, so the route's backend takes its place.
            service: if record.is_ingress {
                record.backend.clone()
            } else {
                is_outbound.then(|| record.service.clone())
            },
            backend: record.backend.clone(),
            route: record.route.clone().filter(|name| **name != *DEFAULT_ROUTE),
            operation: record.operation.clone(),
            policy: record.policy.clone(),
            audit: record.audit.clone(),
        }
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Drops the attributes that any client can vary: the path, the external host, and a
    /// plaintext peer's address.
    pub(super) fn drop_details(&mut self) {
        (self.operation, self.host) = (None, None);
        self.address = self.address.filter(|_| self.is_mtls);
    }

    /// Drops all attributes that have more than a few values.
    pub(super) fn drop_names(&mut self) {
        (self.identity, self.address, self.workload, self.port) = Default::default();
        (self.service, self.backend, self.route) = Default::default();
        (self.operation, self.policy, self.audit) = Default::default();
    }

    pub(super) fn direction(&self) -> api::Direction {
        match self.direction {
            Direction::Inbound => api::Direction::Inbound,
            Direction::Outbound => api::Direction::Outbound,
        }
    }

    pub(super) fn to_flow(&self) -> api::Flow {
        let (namespace, name) = self.workload.clone().unzip();
        let mut peer = api::Party {
            namespace: text(namespace),
            name: text(name),
            identity: text(self.identity.as_ref()),
            address: text(self.address),
            ..api::Party::default()
        };
        // A route may have sent the request for an external host to a workload.
        if let Some(host) = self.host.as_deref().filter(|_| peer.name.is_empty()) {
            peer.set_kind(api::party::Kind::Host);
            host.clone_into(&mut peer.name);
        }
        let (client, server) = match self.direction {
            Direction::Inbound => (Some(peer), None),
            Direction::Outbound => (None, Some(peer)),
        };
        let protocol = match self.kind {
            RecordKind::Http => api::flow::Protocol::Http,
            RecordKind::Grpc => api::flow::Protocol::Grpc,
            RecordKind::Connection => api::flow::Protocol::Tcp,
        };
        api::Flow {
            client,
            server,
            port: self.port.into(),
            mtls: self.is_mtls,
            protocol: protocol.into(),
            service: text(self.service.as_ref()),
            backend: text(self.backend.as_ref()),
            route: text(self.route.as_ref()),
            operation: text(self.operation.as_ref()),
            policy: text(self.policy.as_ref()),
            audit: text(self.audit.as_ref()),
            error: text(self.outcome.reason()),
        }
    }
}

pub(super) fn to_proto((key, stats): (FlowKey, api::TrafficStats)) -> api::ObservedFlow {
    api::ObservedFlow {
        direction: key.direction().into(),
        flow: Some(key.to_flow()),
        stats: Some(stats),
        reported_by_server: key.is_reported_by_server,
    }
}

/// Formats an optional value as a protobuf string, in which empty means absent.
pub(super) fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}
