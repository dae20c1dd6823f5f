//! The attributes by which traffic is counted, and their conversion to the protocol's messages.

use crate::telemetry::metrics::Direction;
use crate::telemetry::record::{Outcome, Record, RecordKind};
use hashbrown::Equivalent;
use proxy_rules::snapshot::EXTERNAL_SUFFIX;
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::ops::Deref;
use xds_api::maille::v1 as api;

/// The name of the route of a Service without routes.
const DEFAULT_ROUTE: &str = "default";

/// The key of a flow. It names only the peer, because the controller knows this workload.
///
/// `S` is the type of its strings. A lookup borrows them from the record, and only a new entry of
/// the table copies them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FlowKey<S = Box<str>> {
    pub(super) direction: Direction,
    pub(super) kind: RecordKind,
    outcome: Outcome,
    is_mtls: bool,
    is_reported_by_server: bool,
    pub(super) identity: Option<S>,
    address: Option<IpAddr>,
    workload: Option<(S, S)>,
    host: Option<S>,
    port: u16,
    pub(super) service: Option<S>,
    pub(super) backend: Option<S>,
    route: Option<S>,
    operation: Option<S>,
    policy: Option<S>,
    audit: Option<S>,
}

/// Hashes only the attributes that have many values, because every request is hashed twice.
impl<S: Hash> Hash for FlowKey<S> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.address, self.port).hash(state);
        let workload = self.workload.as_ref().map(|(_, name)| name);
        let names = [
            &self.identity,
            &self.host,
            &self.service,
            &self.route,
            &self.operation,
        ];
        for name in names.into_iter().flatten().chain(workload) {
            name.hash(state);
        }
    }
}

impl<'a> FlowKey<&'a str> {
    pub(super) fn new(record: &'a Record) -> Self {
        Self::with_outcome(record, record.outcome())
    }

    pub(super) fn with_outcome(record: &'a Record, outcome: Outcome) -> Self {
        let (peer, is_outbound) = (record.peer(), record.direction == Direction::Outbound);
        let mut workload = record.server_workload.as_ref();
        let mut identity = peer.identity.as_deref();
        let mut address = peer.address.map(|address| address.ip().to_canonical());
        // An egress gateway only relays, so the flow's server is the external host.
        let is_external = |backend: &str| backend.contains(EXTERNAL_SUFFIX);
        if record.host.is_some()
            && identity.is_some()
            && record.backend.as_deref().is_some_and(is_external)
        {
            (workload, identity, address) = (None, None, None);
        }
        Self {
            direction: record.direction,
            kind: record.kind,
            outcome,
            is_mtls: peer.identity.is_some(),
            is_reported_by_server: record.is_reported_by_server,
            identity,
            address,
            workload: workload.map(|(namespace, name)| (&**namespace, &**name)),
            host: record.host.as_deref(),
            port: record.server.address.map_or(0, |address| address.port()),
            // A gateway's client calls no Service, so the route's backend takes its place.
            service: if record.is_ingress {
                record.backend.as_deref()
            } else {
                is_outbound.then_some(&*record.service)
            },
            backend: record.backend.as_deref(),
            route: record
                .route
                .as_deref()
                .filter(|name| *name != DEFAULT_ROUTE),
            operation: record.operation.as_deref(),
            policy: record.policy.as_deref(),
            audit: record.audit.as_deref(),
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
        let (namespace, name) = self.workload.unzip();
        let mut peer = api::Party {
            namespace: text(namespace),
            name: text(name),
            identity: text(self.identity),
            address: text(self.address),
            ..api::Party::default()
        };
        // A route may have sent the request for an external host to a workload.
        if let Some(host) = self.host.filter(|_| peer.name.is_empty()) {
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
            service: text(self.service),
            backend: text(self.backend),
            route: text(self.route),
            operation: text(self.operation),
            policy: text(self.policy),
            audit: text(self.audit),
            error: text(self.outcome.reason()),
        }
    }
}

impl<S: Deref<Target = str>> FlowKey<S> {
    /// Borrows or copies the strings.
    pub(super) fn convert<'a, T: From<&'a str>>(&'a self) -> FlowKey<T> {
        let convert = |text: &'a S| T::from(text);
        let workload = self.workload.as_ref();
        FlowKey {
            direction: self.direction,
            kind: self.kind,
            outcome: self.outcome,
            is_mtls: self.is_mtls,
            is_reported_by_server: self.is_reported_by_server,
            identity: self.identity.as_ref().map(convert),
            address: self.address,
            workload: workload.map(|(namespace, name)| (convert(namespace), convert(name))),
            host: self.host.as_ref().map(convert),
            port: self.port,
            service: self.service.as_ref().map(convert),
            backend: self.backend.as_ref().map(convert),
            route: self.route.as_ref().map(convert),
            operation: self.operation.as_ref().map(convert),
            policy: self.policy.as_ref().map(convert),
            audit: self.audit.as_ref().map(convert),
        }
    }
}

impl Equivalent<FlowKey> for FlowKey<&str> {
    fn equivalent(&self, stored: &FlowKey) -> bool {
        *self == stored.convert()
    }
}

pub(super) fn to_proto((key, stats): (FlowKey, api::TrafficStats)) -> api::ObservedFlow {
    let key = key.convert::<&str>();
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
