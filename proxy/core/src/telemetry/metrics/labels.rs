//! Metric label sets, and their folded form for a family that has reached its cardinality limit.

use http::StatusCode;
use prometheus_client::encoding::{
    EncodeLabel, EncodeLabelSet, EncodeLabelValue, LabelSetEncoder, LabelValueEncoder,
};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hash::Hash;
use std::sync::Arc;

/// Status classes by first digit. Index 0 means no response.
pub(super) const CLASSES: [&str; 6] = ["none", "1xx", "2xx", "3xx", "4xx", "5xx"];
/// gRPC defines the statuses 0 to 16.
pub(super) const GRPC_STATUSES: usize = 17;

/// Returns the index of a status in [`CLASSES`].
pub(super) fn class_index(status: Option<StatusCode>) -> usize {
    let class = status.map(|status| usize::from(status.as_u16() / 100));
    class.filter(|class| *class < CLASSES.len()).unwrap_or(0)
}

/// Returns a status below [`GRPC_STATUSES`]. gRPC treats an undefined code as UNKNOWN (2).
pub(super) fn grpc_index(status: u32) -> usize {
    let index = usize::try_from(status).ok();
    index.filter(|index| *index < GRPC_STATUSES).unwrap_or(2)
}

/// A label set that can be folded into an overflow series.
pub(super) trait Folded:
    Clone + Hash + Eq + EncodeLabelSet + Send + Sync + std::fmt::Debug + 'static
{
    /// Replaces the labels of unbounded cardinality with `other`.
    fn fold(&mut self);
}

/// A label set plus, on a multi-workload host, the `workload` label (`<namespace>/<name>`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct WorkloadLabels<L> {
    pub(super) labels: L,
    pub(super) workload: Option<Arc<str>>,
}

impl<L: EncodeLabelSet> EncodeLabelSet for WorkloadLabels<L> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.labels.encode(encoder)?;
        match &self.workload {
            Some(workload) => ("workload", &**workload).encode(encoder.encode_label()),
            None => Ok(()),
        }
    }
}

/// The labels of a series, and those that the mesh's settings add for its workload.
pub(super) struct ScrapedLabels<'a, L> {
    pub(super) own: &'a WorkloadLabels<L>,
    pub(super) added: Option<&'a BTreeMap<String, String>>,
}

impl<L: EncodeLabelSet> EncodeLabelSet for ScrapedLabels<'_, L> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.own.encode(encoder)?;
        for (name, value) in self.added.into_iter().flatten() {
            (name.as_str(), value.as_str()).encode(encoder.encode_label())?;
        }
        Ok(())
    }
}

/// The direction of a connection, relative to the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// Towards the workload.
    Inbound,
    /// From the workload.
    Outbound,
}

impl EncodeLabelValue for Direction {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        encoder.write_str(match self {
            Self::Inbound => "inbound",
            Self::Outbound => "outbound",
        })
    }
}

fn other() -> String {
    "other".to_owned()
}

macro_rules! label_sets {
    ($($(#[$doc:meta])* $visibility:vis $name:ident { $($field:ident: $kind:ty),* } folds { $($folded:ident),* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
        #[allow(missing_docs)] // Each field is the label of the same name.
        $visibility struct $name { $(pub $field: $kind),* }

        impl Folded for $name {
            fn fold(&mut self) {
                $(self.$folded = other();)*
            }
        }
    )*};
}

label_sets! {
    /// Labels of a request. Outbound, `service` is the requested `<namespace>/<service>:<port>` and
    /// `backend` the selected one. Inbound, `service` is `<namespace>/<workload>:<port>` and `peer`
    /// the verified identity, or empty for plaintext.
    pub RequestLabels {
        direction: Direction, service: String, route: String, backend: String, peer: String
    } folds { service, route, backend, peer }

    pub(super) StatusLabels {
        direction: Direction, service: String, route: String, backend: String, peer: String, status: &'static str
    } folds { service, route, backend, peer }

    pub(super) ErrorStatusLabels { direction: Direction, service: String, route: String, http_status: u16 }
        folds { service, route }

    pub(super) ResponseLabels {
        direction: Direction, service: String, backend: String, peer: String, tls: &'static str,
        http_status: u16, grpc_status: String
    } folds { service, backend, peer }

    pub(super) ServiceLabels { direction: Direction, service: String } folds { service }

    pub(super) GrpcLabels {
        direction: Direction, service: String, route: String, backend: String, peer: String, grpc_status: u32
    } folds { service, route, backend, peer }

    pub(super) LatencyLabels { direction: Direction, service: String, route: String, backend: String }
        folds { service, route, backend }

    /// Labels of a failure that the proxy generated.
    pub(crate) ErrorLabels { direction: Direction, service: String, reason: &'static str } folds { service }

    /// Labels of a connection. `protocol` is the detected one, and `tls` is mesh or none.
    pub ConnectionLabels {
        direction: Direction, service: String, protocol: &'static str, tls: &'static str, peer: String
    } folds { service, peer }

    /// Labels of a retry. `outcome` is sent, succeeded, refused_by_budget or body_too_large.
    pub(crate) RetryLabels { service: String, outcome: &'static str } folds { service }

    /// Labels of a mirrored request to `service`. `outcome` is answered, failed, timed_out,
    /// overloaded, body_too_large or broken_off.
    pub(super) MirrorLabels { service: String, backend: String, outcome: &'static str } folds { service, backend }

    /// Labels of a mirror's response. `grpc_status` is empty if the response has none.
    pub(super) MirrorStatusLabels { service: String, backend: String, status: &'static str, grpc_status: String }
        folds { service, backend }

    pub(super) MirrorLatencyLabels { service: String, backend: String } folds { service, backend }

    /// Labels of an injected fault. `fault` is delay, abort or reset.
    pub(super) FaultLabels { service: String, policy: String, fault: &'static str } folds { service, policy }

    /// Labels of a request over a rate limit. `mode` is enforce or audit.
    pub(super) RateLimitLabels { policy: String, mode: &'static str } folds { policy }

    /// Labels of a policy.
    pub(super) PolicyLabels { policy: String } folds { policy }

    /// Labels of a cluster.
    pub(crate) ClusterLabels { cluster: String } folds { cluster }

    /// Labels of an authorization decision. `decision` is allow, deny, or audit if a policy in
    /// audit mode would have denied. `policy` is `<namespace>/<policy>`, or the reason why none
    /// applied.
    pub AuthorizationLabels { decision: &'static str, port: u16, policy: String, peer: String } folds { policy, peer }

    /// Labels of a TLS handshake.
    pub(crate) HandshakeLabels { role: &'static str, outcome: &'static str } folds {}

    /// Labels of a span. `outcome` is exported, failed or dropped.
    pub(super) SpanLabels { outcome: &'static str } folds {}

    /// Labels of a protocol detection result.
    pub(crate) DetectLabels { direction: Direction, protocol: &'static str } folds {}
}

/// Labels of a family that overflowed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct OverflowLabels {
    pub family: &'static str,
}
