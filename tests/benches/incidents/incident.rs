//! The description of an incident.

use std::time::Duration;

use maille_tests::replica::{ReplicaCapacity, ReplicaFault};

use crate::exchange::Exchange;

pub(crate) struct Incident {
    /// The name in `CASES`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) bound: Bound,
    pub(crate) traffic: Traffic,
}

/// The result that Maille must achieve.
#[derive(Clone, Copy)]
pub(crate) enum Bound {
    /// No more failures than direct, and direct's p99 plus the healthy overhead, within the noise.
    NoWorse,
    /// Like `NoWorse`, with at most a tenth of direct's failures.
    Tenth,
    /// No failure, at any latency below the client's timeout.
    Completes,
    /// No failure, and at least this fraction of direct's speed.
    Speed(f64),
}

pub(crate) enum Traffic {
    Requests(RequestLoad),
    Streams(StreamLoad),
}

impl Traffic {
    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            Self::Requests(load) => load.protocol,
            Self::Streams(load) => load.protocol,
        }
    }
}

/// The protocol that the proxies are configured for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Protocol {
    Http,
    Grpc,
    Tcp,
}

/// Small requests in an open loop, to several replicas.
pub(crate) struct RequestLoad {
    pub(crate) protocol: Protocol,
    pub(crate) clients: usize,
    /// Requests a second from each client.
    pub(crate) rate: f64,
    /// The length of the incident.
    pub(crate) seconds: u64,
    /// A client cancels a request after this time.
    pub(crate) timeout: Duration,
    pub(crate) replicas: &'static [ReplicaCapacity],
    /// The latency of a healthy replica.
    pub(crate) latency: Duration,
    /// Returns a replica's fault in a second of the incident.
    pub(crate) fault: fn(replica: u64, second: u64) -> Option<ReplicaFault>,
}

/// Connections that one client opens at once, to one server.
pub(crate) struct StreamLoad {
    pub(crate) protocol: Protocol,
    /// The number of connections for each exchange.
    pub(crate) exchanges: &'static [(usize, Exchange)],
    pub(crate) network: Network,
    /// Whether the contenders take turns, because one can occupy the processors.
    pub(crate) is_heavy: bool,
    pub(crate) setting: Option<Setting>,
}

/// A setting in the configuration of Maille's sidecars.
#[derive(Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) section: &'static str,
    pub(crate) field: &'static str,
    pub(crate) value: &'static str,
}

/// The network between the client and the server.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Network {
    Healthy,
    /// Has a round trip of 80 ms.
    Distant,
    /// Drops all packets for this time, during which the connections are opened.
    PausesFirst(Duration),
    /// Drops all packets for this time, once the connections are open.
    PausesLater(Duration),
    /// Drops all packets for good, once the connections are open.
    Fails,
}
