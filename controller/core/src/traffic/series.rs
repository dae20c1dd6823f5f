//! The key under which a workload's traffic is stored, and how it loses detail when space is short.

use super::resolve::is_foreign;
use controller_model::heap::allocated;
use prost::Message;
use xds_api::maille::v1::traffic_request::Perspective;
use xds_api::maille::v1::{self as api, Direction, Flow, Party};

/// One flow of one workload.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Series {
    pub direction: Direction,
    pub coverage: Coverage,
    /// Without the workload's own end.
    pub flow: Flow,
}

/// A series as it is stored. A decoded flow takes several times the memory of an encoded one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct EncodedSeries {
    direction: Direction,
    coverage: Coverage,
    flow: Box<[u8]>,
}

/// Whether the other end of a flow reports it too. A query then uses only one of the reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Coverage {
    OneEnd,
    BothEnds,
    /// The client is an Envoy, which reports a denial as a success, and no statuses or bytes.
    BothEndsExceptDenials,
}

/// The part of a series' counts that a query uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Share {
    All,
    /// The figures that an Envoy client does not report.
    Supplement,
}

/// The steps in which a series loses detail. Its counts are never lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fold {
    /// The peer's pod name or address. Its owner and identity remain.
    Peer,
    Operation,
    /// Both of those, but not the name of an external host.
    Archive,
    /// All that can have more than a few values.
    Everything,
}

impl Series {
    /// Creates the series of a native proxy's flow, whose peer has been resolved.
    pub fn native(direction: Direction, flow: Flow, reported_by_server: bool) -> Self {
        let is_envoy = |client: &Party| client.mesh() == api::Mesh::Envoy;
        let coverage = match direction {
            Direction::Inbound if !flow.mtls => Coverage::OneEnd,
            // That client reports to its own mesh.
            Direction::Inbound if flow.client.as_ref().is_some_and(is_foreign) => Coverage::OneEnd,
            Direction::Inbound if flow.client.as_ref().is_some_and(is_envoy) => {
                Coverage::BothEndsExceptDenials
            }
            Direction::Inbound => Coverage::BothEnds,
            _ if reported_by_server => Coverage::BothEnds,
            _ => Coverage::OneEnd,
        };
        Self {
            direction,
            coverage,
            flow,
        }
    }

    /// Returns what a query from `perspective` counts of this series of `local`, if anything.
    pub(super) fn share(&self, perspective: Perspective, local: &Party) -> Option<Share> {
        let is_inbound = self.direction == Direction::Inbound;
        let client = if is_inbound {
            self.flow.client.as_ref()
        } else {
            Some(local)
        };
        let prefers_server = match perspective {
            Perspective::Server => true,
            Perspective::Client => false,
            Perspective::NativeClient => {
                client.is_some_and(|it| matches!(it.mesh(), api::Mesh::Envoy | api::Mesh::Grpc))
            }
        };
        let is_preferred = prefers_server == is_inbound;
        match self.coverage {
            _ if is_preferred => Some(Share::All),
            Coverage::OneEnd => Some(Share::All),
            Coverage::BothEndsExceptDenials => Some(Share::Supplement),
            Coverage::BothEnds => None,
        }
    }

    pub(super) fn fold(&mut self, step: Fold) {
        let flow = &mut self.flow;
        match step {
            Fold::Peer | Fold::Archive => {
                for peer in flow.client.iter_mut().chain(&mut flow.server) {
                    peer.address.clear();
                    let is_host = peer.kind() == api::party::Kind::Host;
                    if !peer.owner_name.is_empty() || (is_host && step == Fold::Peer) {
                        peer.name.clear();
                    }
                }
                if step == Fold::Archive {
                    flow.operation.clear();
                }
            }
            Fold::Operation => flow.operation.clear(),
            Fold::Everything => {
                *flow = Flow {
                    mtls: flow.mtls,
                    ..Flow::default()
                };
            }
        }
    }

    /// Encodes the series. Equal series have equal encodings, because a flow has no map fields.
    pub(super) fn encode(&self) -> EncodedSeries {
        EncodedSeries {
            direction: self.direction,
            coverage: self.coverage,
            flow: self.flow.encode_to_vec().into(),
        }
    }
}

impl EncodedSeries {
    pub(super) fn decode(&self) -> Series {
        Series {
            direction: self.direction,
            coverage: self.coverage,
            flow: Flow::decode(&*self.flow).expect("the series encoded these bytes"),
        }
    }

    /// Returns the memory of the flow.
    pub(super) fn heap_bytes(&self) -> usize {
        allocated(self.flow.len())
    }
}
