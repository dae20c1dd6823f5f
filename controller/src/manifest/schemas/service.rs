//! The fields of `Service`.

use super::{optional, required};
use crate::{
    manifest::{
        format::StringFormat,
        schema::{Field, PORT, Shape},
    },
    model::kinds::AppProtocol,
};

pub(super) const SPEC: &[Field] = &[
    optional(
        "type",
        Shape::Enum(&["ClusterIP"]),
        "`ClusterIP`",
        "The Service type. `ClusterIP` is a virtual IP inside the mesh. `NodePort` and `LoadBalancer` are treated the same, with a warning.",
    ),
    optional(
        "selector",
        Shape::Map(StringFormat::LabelKey, StringFormat::LabelValue),
        "none (the Service has no endpoints)",
        "Labels that a workload must have to be an endpoint.",
    ),
    required(
        "ports",
        Shape::List(&Shape::Object(SERVICE_PORT), 1),
        "The ports of the Service. At least one is required.",
    ),
    optional(
        "publishNotReadyAddresses",
        Shape::Bool,
        "`false`",
        "Whether unhealthy endpoints receive traffic too.",
    ),
    optional(
        "sessionAffinity",
        Shape::Enum(&["None", "ClientIP"]),
        "`None`",
        "`ClientIP` sends all traffic from one client address to the same endpoint, like the `ringHash` balancer. A `TrafficPolicy` that sets a balancer takes precedence.",
    ),
    optional(
        "trafficDistribution",
        Shape::Enum(&["PreferClose", "PreferSameZone", "PreferSameNode"]),
        "by the `locality` of the client's sidecar",
        "Locality preference. `PreferSameZone` prefers endpoints in the client's zone. `PreferSameNode` prefers the client's Kubernetes node, then its zone. `PreferClose` is the older name of `PreferSameZone`.",
    ),
];

pub(in crate::manifest) const SERVICE_PORT: &[Field] = &[
    optional(
        "name",
        Shape::Text(StringFormat::Label),
        "none",
        "The port name. Required if the Service has several ports.",
    ),
    required("port", PORT, "The port that clients connect to."),
    optional(
        "targetPort",
        Shape::PortRef,
        "same as `port`",
        "The port that the workload listens on: a number, or a port name that the workload defines.",
    ),
    optional(
        "appProtocol",
        Shape::Enum(&AppProtocol::NAMES),
        "detected automatically",
        "The application protocol. Set `tcp` for protocols in which the server speaks first. Any other value is ignored with a warning.",
    ),
    optional(
        "protocol",
        Shape::Enum(&["TCP"]),
        "`TCP`",
        "The transport protocol. `UDP` and `SCTP` ports are ignored with a warning.",
    ),
];
