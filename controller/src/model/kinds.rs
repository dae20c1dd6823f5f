//! The mesh's resource kinds as strict serde types. `maille apply -f` accepts them, and they are
//! stored as canonical JSON.
//!
//! There is one file per kind. Unknown fields are always rejected. Fields with their default value
//! are omitted on serialization, so that equal objects have equal JSON.

pub mod access_log;
pub mod authorization_policy;
pub mod duration;
pub mod exposure;
mod regexes;
pub mod grpc_route;
pub mod http_route;
pub mod feature_levels;
pub mod mesh_settings;
pub mod metadata;
pub mod object;
pub mod route;
pub mod service;
pub mod tcp_route;
pub mod tls_route;
pub mod traffic_policy;
pub mod workload;

pub use access_log::{AccessLog, AccessLogs};
pub use authorization_policy::{Action, AuthorizationPolicy, AuthorizationPolicySpec};
pub use duration::Duration;
pub use exposure::Exposure;
pub use grpc_route::{GrpcRoute, GrpcRouteSpec};
pub use http_route::{HttpRoute, HttpRouteSpec};
pub use mesh_settings::{MeshSettings, MeshSettingsSpec, MtlsMode};
pub use metadata::Metadata;
pub use object::{AnyObject, Kind, KindError, Object, Spec};
pub use route::RouteSpec;
pub use service::{
    AppProtocol, InternalTrafficPolicy, PortRef, Service, ServicePort, ServiceSpec, ServiceType,
    SessionAffinity, TrafficDistribution, TransportProtocol,
};
pub use tcp_route::{TcpRoute, TcpRouteSpec};
pub use tls_route::{TlsRoute, TlsRouteSpec};
pub use traffic_policy::{TrafficPolicy, TrafficPolicySpec};
pub use workload::{Workload, WorkloadSpec};

/// For `skip_serializing_if`: whether a value is its type's default.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
