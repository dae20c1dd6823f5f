//! The mesh's resource kinds as strict serde types. `maille apply -f` accepts them, and they are
//! stored as canonical JSON.
//!
//! There is one file per kind. Unknown fields are always rejected. Fields with their default value
//! are omitted on serialization, so that equal objects have equal JSON.
//!
//! # Declaring a field
//!
//! Each field is declared once. Manifest validation, the CRDs, `maille explain` and the reference
//! are derived from these types with `schemars`.
//!
//! - Every struct derives `JsonSchema` and has `#[schemars(transform = ordered::<Self>)]`.
//! - Users read the doc comments of fields and of `…Spec` types. Use `//` for other notes.
//! - The comment of an optional field ends with `Default: <text>.`, unless the default is "none".
//! - A `u16` is a port, unless it has a range. Any other integer needs a range.
//! - An enum documents all of its variants or none. Otherwise `schemars` reorders them.
//! - Users see the order of an enum's variants, in the reference, the CRDs and error messages.
//!
//! | `#[schemars(…)]` on a field | Meaning |
//! |---|---|
//! | `range(min = 1, max = 10)` | The bounds of an integer. |
//! | `length(min = 1)` | The list must not be empty. |
//! | `extend("format" = StringFormat::Label)` | The format of a string, or of each one in a list. |
//! | `extend("enum" = ["", "core"])` | The allowed values of a string. |
//! | `transform = labels` | The map holds labels. |
//! | `extend("keyFormat" = …)` | The format of the keys of another map. |
//! | `extend("omit" = ["weight"])` | The type's fields that are not allowed here. |
//! | `extend("variants" = ["CORS"])` | The variants allowed in the tagged enums within. |
//! | `skip` | Only the controller sets the field. |

pub mod access_log;
pub mod authorization_policy;
pub mod backend_tls_policy;
pub mod duration;
pub mod exposure;
pub mod external_service;
pub mod fault_policy;
mod format;
pub mod gateway;
pub mod gateway_class;
pub mod gateway_parameters;
pub mod gateway_tls;
pub mod grpc_route;
pub mod http_route;
pub mod feature_levels;
pub mod jwt_policy;
pub mod key_url;
pub mod listener;
pub mod listener_set;
pub mod mesh_settings;
pub mod metadata;
pub mod namespace;
pub mod object;
pub mod policy_target;
pub mod rate_limit_policy;
pub mod reference_grant;
mod regexes;
pub mod route;
pub mod secret;
pub mod service;
pub mod tap;
pub mod tcp_route;
pub mod tls_route;
pub mod trace;
pub mod traffic_policy;
mod transforms;
pub(crate) mod validator;
pub mod workload;

pub use access_log::{AccessLog, AccessLogs};
pub use authorization_policy::{Action, AuthorizationPolicy, AuthorizationPolicySpec};
pub use backend_tls_policy::{BackendTlsPolicy, BackendTlsPolicySpec};
pub use duration::Duration;
pub use exposure::Exposure;
pub use external_service::ExternalServiceSpec;
pub use fault_policy::{FaultPolicy, FaultPolicySpec};
pub use format::StringFormat;
pub use gateway::GatewaySpec;
pub use gateway_class::GatewayClassSpec;
pub use gateway_parameters::GatewayParametersSpec;
pub use grpc_route::{GrpcRoute, GrpcRouteSpec};
pub use http_route::{HttpRoute, HttpRouteSpec};
pub use jwt_policy::{JwtPolicy, JwtPolicySpec};
pub use listener_set::ListenerSetSpec;
pub use mesh_settings::{MeshSettings, MeshSettingsSpec, MtlsMode};
pub use metadata::Metadata;
pub use namespace::NamespaceSpec;
pub use object::{AnyObject, Kind, KindError, Object, Spec};
pub use rate_limit_policy::{RateLimitPolicy, RateLimitPolicySpec};
pub use reference_grant::ReferenceGrantSpec;
pub use route::RouteSpec;
pub use secret::{ConfigMapSpec, SecretSpec};
pub use service::{
    AppProtocol, InternalTrafficPolicy, PortRef, Service, ServicePort, ServiceSpec, ServiceType,
    SessionAffinity, TrafficDistribution, TransportProtocol,
};
pub use tcp_route::{TcpRoute, TcpRouteSpec};
pub use tls_route::{TlsRoute, TlsRouteSpec};
pub use trace::{TraceSampling, TracingSettings};
pub use traffic_policy::{TrafficPolicy, TrafficPolicySpec};
use transforms::{labels, ordered};
use validator::ObjectValidator;
pub use workload::{Workload, WorkloadSpec};

/// For `skip_serializing_if`: whether a value is its type's default.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
