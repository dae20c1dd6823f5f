//! The fields of `Workload`.

use super::{optional, required};
use crate::{
    manifest::{
        format::StringFormat,
        schema::{Field, PORT, Shape},
    },
    model::kinds::{AccessLog, AppProtocol},
};

pub(super) const SPEC: &[Field] = &[
    optional(
        "addresses",
        Shape::List(&Shape::Text(StringFormat::Address), 0),
        "none (reachable only through its sidecar)",
        "Addresses at which the workload is reached in plaintext while no sidecar has registered it.",
    ),
    optional(
        "ports",
        Shape::List(&Shape::Object(WORKLOAD_PORT), 0),
        "any",
        "The ports that the workload listens on.",
    ),
    optional(
        "serviceAccount",
        Shape::Text(StringFormat::Subdomain),
        "any",
        "The service account that its sidecar's identity must have.",
    ),
    optional(
        "locality",
        Shape::Text(StringFormat::Locality),
        "none",
        "The locality of the workload. Clients prefer nearby endpoints.",
    ),
    optional(
        "upstreams",
        Shape::List(&Shape::Object(UPSTREAM), 0),
        "none",
        "Explicit outbound listeners of the sidecar, for hosts without traffic redirection.",
    ),
    optional(
        "accessLog",
        Shape::Enum(&AccessLog::NAMES),
        "see MeshSettings",
        "The access log format. The sidecar logs each inbound request and opaque connection to standard output.",
    ),
];

const WORKLOAD_PORT: &[Field] = &[
    optional(
        "name",
        Shape::Text(StringFormat::PortName),
        "none",
        "The port name, which a Service's `targetPort` can refer to.",
    ),
    required("port", PORT, "The port number."),
    optional(
        "appProtocol",
        Shape::Enum(&AppProtocol::NAMES),
        "detected automatically",
        "The application protocol.",
    ),
];

const UPSTREAM: &[Field] = &[
    required(
        "listen",
        Shape::Text(StringFormat::SocketAddress),
        "The loopback address and port to listen on.",
    ),
    required(
        "service",
        Shape::Object(UPSTREAM_SERVICE),
        "The Service to which connections are forwarded.",
    ),
];

const UPSTREAM_SERVICE: &[Field] = &[
    required(
        "name",
        Shape::Text(StringFormat::Label),
        "The name of the Service.",
    ),
    optional(
        "namespace",
        Shape::Text(StringFormat::Label),
        "the workload's namespace",
        "The namespace of the Service.",
    ),
    required("port", PORT, "A port of the Service."),
];
