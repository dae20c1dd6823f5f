//! The schema of every kind, with fields in reference order. A test compares them with the serde
//! types.

mod grpc_route;
mod http_route;
mod mesh_settings;
mod policy;
mod service;
mod tcp_route;
mod tls_route;
mod traffic_policy;
mod workload;

use super::{
    format::StringFormat,
    schema::{Field, Presence, Shape},
};
use crate::model::Kind;
pub(super) use service::SERVICE_PORT;

/// Returns the fields of a kind's `spec`.
pub const fn spec(kind: Kind) -> &'static [Field] {
    match kind {
        Kind::Service => service::SPEC,
        Kind::HttpRoute => http_route::SPEC,
        Kind::GrpcRoute => grpc_route::SPEC,
        Kind::TlsRoute => tls_route::SPEC,
        Kind::TcpRoute => tcp_route::SPEC,
        Kind::Workload => workload::SPEC,
        Kind::AuthorizationPolicy => policy::SPEC,
        Kind::TrafficPolicy => traffic_policy::SPEC,
        Kind::MeshSettings => mesh_settings::SPEC,
    }
}

/// Returns a short description of a kind.
pub const fn description(kind: Kind) -> &'static str {
    match kind {
        Kind::Service => {
            "A named set of workloads. A Service has one virtual IP per address family and the DNS name `<service>.<namespace>.mesh`. Its endpoints are the workloads in its namespace that match its selector."
        }
        Kind::HttpRoute => {
            "Matches, modifies and splits HTTP requests to a Service. This is Gateway API's HTTPRoute with Services as parents. Among the routes of a Service, the most specific match wins, as Gateway API specifies; ties go to the route whose name sorts first. Requests that match no rule get a 404 response. If a namespace has its own routes for a Service in another namespace (consumer routes), its clients use only those routes."
        }
        Kind::GrpcRoute => {
            "Matches, modifies and splits gRPC calls to a Service. This is Gateway API's GRPCRoute with Services as parents. Parents and precedence work as in HTTPRoute. Calls that match no rule fail with `UNIMPLEMENTED`. A namespace can attach HTTPRoutes or GRPCRoutes to a port, but not both."
        }
        Kind::TlsRoute => {
            "Splits connections that use the application's own TLS by server name (SNI). This is Gateway API's TLSRoute with Services as parents. Parents work as in HTTPRoute. The most specific hostname wins, and connections that match no route are rejected. A port without `appProtocol` accepts only TLS once a TLSRoute is attached."
        }
        Kind::TcpRoute => {
            "Splits TCP connections to a Service. This is Gateway API's TCPRoute with Services as parents. Parents work as in HTTPRoute. Each connection goes to a backend chosen by weight. A namespace can attach one TCPRoute to a port, and then no other route. On a port without `appProtocol`, a TCPRoute turns off HTTP detection."
        }
        Kind::Workload => {
            "An application on a host. Its labels are merged with those of the sidecar that registers under the same name, and take precedence. A Workload that has addresses but no sidecar is a plaintext endpoint."
        }
        Kind::AuthorizationPolicy => {
            "Controls which clients may call which workloads. Deny policies are evaluated first, and any match denies the request. Then, if any Allow policy applies to the port, one of its rules must match. Plaintext clients have no identity and match no rule that names one."
        }
        Kind::TrafficPolicy => {
            "Configures how clients call a Service: load balancing, retries, timeouts, outlier detection and circuit breaking. Unset fields come from `MeshSettings.spec.defaults`. A policy for one port takes precedence over a policy for all ports."
        }
        Kind::MeshSettings => "Mesh-wide settings. A mesh has one MeshSettings, named `default`.",
    }
}

/// Structures that occur in several places, by name. The reference describes each of them once.
pub(super) const SHARED: &[(&str, Shape)] = &[
    ("ParentRef", Shape::Object(http_route::PARENT_REF)),
    ("ServiceRef", Shape::Object(http_route::SERVICE_REF)),
    ("BackendRef", Shape::Object(tcp_route::BACKEND_REF)),
    ("ConnectionRule", Shape::Object(tcp_route::RULE)),
    ("HeaderMatch", Shape::Object(http_route::HEADER_MATCH)),
    ("HTTPRouteFilter", http_route::FILTER),
    ("GRPCRouteFilter", grpc_route::FILTER),
    ("HeaderModifier", Shape::Object(http_route::HEADER_MODIFIER)),
    ("Header", Shape::Object(http_route::HEADER)),
    ("RequestRedirect", Shape::Object(http_route::REDIRECT)),
    ("URLRewrite", Shape::Object(http_route::URL_REWRITE)),
    ("PathModifier", http_route::PATH_MODIFIER),
    ("RequestMirror", Shape::Object(http_route::MIRROR)),
    ("CORS", Shape::Object(http_route::CORS)),
    ("TargetRef", Shape::Object(TARGET_REF)),
    ("Balancer", Shape::Object(traffic_policy::BALANCER)),
    ("Retries", Shape::Object(traffic_policy::RETRIES)),
    ("Ejection", Shape::Object(traffic_policy::EJECTION)),
    ("Limits", Shape::Object(traffic_policy::LIMITS)),
];

/// The fields of every object's `metadata`.
pub const METADATA: &[Field] = &[
    required(
        "name",
        Shape::Text(StringFormat::Subdomain),
        "The name, unique within the kind and namespace. A Service's name must be an RFC 1123 label.",
    ),
    optional(
        "namespace",
        Shape::Text(StringFormat::Label),
        "`default`",
        "The namespace of the resource.",
    ),
    optional(
        "labels",
        Shape::Map(StringFormat::LabelKey, StringFormat::LabelValue),
        "none",
        "Labels for selectors to match.",
    ),
    optional(
        "annotations",
        Shape::Map(StringFormat::AnnotationKey, StringFormat::Any),
        "none",
        "Stored and displayed, but never interpreted.",
    ),
];

/// A reference to a Service in the same namespace.
const TARGET_REF: &[Field] = &[
    optional(
        "group",
        Shape::Enum(&[""]),
        "core",
        "The API group. Only the core group is supported.",
    ),
    optional(
        "kind",
        Shape::Enum(&["Service"]),
        "`Service`",
        "The kind of the target. Only `Service` is supported.",
    ),
    required(
        "name",
        Shape::Text(StringFormat::Label),
        "The name of a Service in the policy's namespace.",
    ),
    optional(
        "port",
        super::schema::PORT,
        "all ports",
        "Restricts the policy to one port of the Service.",
    ),
];

const fn required(name: &'static str, shape: Shape, doc: &'static str) -> Field {
    Field {
        name,
        shape,
        presence: Presence::Required,
        doc,
    }
}

const fn optional(
    name: &'static str,
    shape: Shape,
    default: &'static str,
    doc: &'static str,
) -> Field {
    Field {
        name,
        shape,
        presence: Presence::Optional(default),
        doc,
    }
}
