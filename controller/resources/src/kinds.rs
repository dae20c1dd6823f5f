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

pub mod authorization_policy;
pub mod backend_tls_policy;
pub(crate) mod basic_auth_policy;
pub mod fields;
pub mod external_auth_policy;
pub mod external_service;
pub mod fault_policy;
pub mod gateway;
pub mod feature_levels;
pub mod http_policy;
pub mod jwt_policy;
mod kind;
pub mod mesh_settings;
pub mod namespace;
pub mod object;
pub mod peering;
pub mod policy_target;
pub mod rate_limit_policy;
mod regexes;
pub mod route;
pub mod secret;
pub mod service;
pub mod traffic_policy;
pub mod workload;

pub use authorization_policy::{Action, AuthorizationPolicySpec};
pub use backend_tls_policy::BackendTlsPolicy;
pub use backend_tls_policy::BackendTlsPolicySpec;
pub use basic_auth_policy::BasicAuthPolicySpec;
pub use external_auth_policy::ExternalAuthPolicySpec;
pub use external_service::ExternalServiceSpec;
pub use fault_policy::FaultPolicySpec;
pub use fields::duration::Duration;
pub use fields::format::StringFormat;
pub use fields::metadata::Metadata;
pub use fields::selection::{LabelSelector, WorkloadSelection};
use fields::transforms::{labels, ordered};
use fields::validator::ObjectValidator;
pub use gateway::GatewaySpec;
pub use gateway::class::GatewayClassSpec;
pub use gateway::listener_set::ListenerSetSpec;
pub use gateway::parameters::GatewayParametersSpec;
pub use gateway::reference_grant::ReferenceGrantSpec;
pub use http_policy::HttpPolicySpec;
pub use jwt_policy::JwtPolicySpec;
pub use kind::ApiGroup;
pub use kind::Kind;
pub(crate) use kind::KindRole;
pub use mesh_settings::access_log::{AccessLog, AccessLogs};
pub use mesh_settings::trace::{TraceSampling, TracingSettings};
pub use mesh_settings::{MeshSettingsSpec, MtlsMode, MtlsPort};
pub use namespace::NamespaceSpec;
pub use object::Spec;
pub use object::{AnyObject, Object};
pub use peering::ServiceExportSpec;
pub use peering::{PeeringSpec, ServiceImportSpec};
pub use rate_limit_policy::RateLimitPolicySpec;
pub use route::RouteSpec;
pub use route::grpc::GrpcRouteSpec;
pub use route::http::HttpRouteSpec;
pub use route::tcp::TcpRouteSpec;
pub use route::tls::TlsRouteSpec;
pub use secret::{ConfigMapSpec, SecretSpec};
pub use service::exposure::Exposure;
pub use service::kubernetes_only::{DEFAULT_AFFINITY_SECONDS, KubernetesOnly, OtherPort};
pub use service::{
    AppProtocol, InternalTrafficPolicy, PortRef, ServicePort, ServiceSpec, ServiceType,
    SessionAffinity, TrafficDistribution, TransportProtocol,
};
pub use traffic_policy::{Failover, TrafficPolicySpec};
pub use workload::WorkloadSpec;

/// The declaration of all kinds, in display order. It passes its rows to the macro `$declare`.
///
/// A row has the variant of [`Kind`], its number in the Raft log, its `spec` type, its table in the
/// mesh and its [`KindRole`]; then its names and its [`ApiGroup`].
#[macro_export]
macro_rules! with_kinds {
    ($declare:ident) => {
        $declare! {
            Service = 0, ServiceSpec in services, Other,
                "Service", "services", ["svc"], Core;
            HttpRoute = 1, HttpRouteSpec in http_routes, Route,
                "HTTPRoute", "httproutes", ["route", "routes"], Gateway;
            GrpcRoute = 6, GrpcRouteSpec in grpc_routes, Route,
                "GRPCRoute", "grpcroutes", [], Gateway;
            TlsRoute = 8, TlsRouteSpec in tls_routes, Route,
                "TLSRoute", "tlsroutes", [], Gateway;
            TcpRoute = 7, TcpRouteSpec in tcp_routes, Route,
                "TCPRoute", "tcproutes", [], Gateway;
            Workload = 2, WorkloadSpec in workloads, Other,
                "Workload", "workloads", ["wl"], Maille;
            AuthorizationPolicy = 3, AuthorizationPolicySpec in authorization_policies, Policy,
                "AuthorizationPolicy", "authorizationpolicies", ["authz", "ap"], Maille;
            TrafficPolicy = 4, TrafficPolicySpec in traffic_policies, Policy,
                "TrafficPolicy", "trafficpolicies", ["tp"], Maille;
            FaultPolicy = 9, FaultPolicySpec in fault_policies, ClientPolicy,
                "FaultPolicy", "faultpolicies", ["fault", "faults"], Maille;
            JwtPolicy = 11, JwtPolicySpec in jwt_policies, ServerPolicy,
                "JWTPolicy", "jwtpolicies", ["jwt"], Maille;
            ExternalAuthPolicy = 23, ExternalAuthPolicySpec in external_auth_policies, ServerPolicy,
                "ExternalAuthPolicy", "externalauthpolicies", ["extauth"], Maille;
            BasicAuthPolicy = 24, BasicAuthPolicySpec in basic_auth_policies, ServerPolicy,
                "BasicAuthPolicy", "basicauthpolicies", ["basicauth"], Maille;
            RateLimitPolicy = 10, RateLimitPolicySpec in rate_limit_policies, ServerPolicy,
                "RateLimitPolicy", "ratelimitpolicies", ["ratelimit", "ratelimits"], Maille;
            HttpPolicy = 22, HttpPolicySpec in http_policies, ClientPolicy,
                "HTTPPolicy", "httppolicies", [], Maille;
            ExternalService = 12, ExternalServiceSpec in external_services, Other,
                "ExternalService", "externalservices", ["external"], Maille;
            BackendTlsPolicy = 13, BackendTlsPolicySpec in backend_tls_policies, Other,
                "BackendTLSPolicy", "backendtlspolicies", ["btlspolicy"], Gateway;
            Gateway = 14, GatewaySpec in gateways, Ingress,
                "Gateway", "gateways", ["gtw", "gw"], Gateway;
            ListenerSet = 15, ListenerSetSpec in listener_sets, Ingress,
                "ListenerSet", "listenersets", ["lset"], Gateway;
            GatewayClass = 16, GatewayClassSpec in gateway_classes, Ingress,
                "GatewayClass", "gatewayclasses", ["gc"], Gateway;
            GatewayParameters = 21, GatewayParametersSpec in gateway_parameters, Ingress,
                "GatewayParameters", "gatewayparameters", ["gatewayparameter"], Maille;
            ReferenceGrant = 17, ReferenceGrantSpec in reference_grants, Ingress,
                "ReferenceGrant", "referencegrants", ["refgrant"], Gateway;
            Peering = 25, PeeringSpec in peerings, Multicluster,
                "Peering", "peerings", [], Maille;
            ServiceExport = 26, ServiceExportSpec in service_exports, Multicluster,
                "ServiceExport", "serviceexports", ["svcex"], Multicluster;
            ServiceImport = 27, ServiceImportSpec in service_imports, Multicluster,
                "ServiceImport", "serviceimports", ["svcim"], Multicluster;
            Secret = 18, SecretSpec in secrets, GeneralPurpose,
                "Secret", "secrets", [], Core;
            ConfigMap = 19, ConfigMapSpec in config_maps, GeneralPurpose,
                "ConfigMap", "configmaps", ["cm"], Core;
            Namespace = 20, NamespaceSpec in namespaces, GeneralPurpose,
                "Namespace", "namespaces", ["ns"], Core;
            MeshSettings = 5, MeshSettingsSpec in mesh_settings, Other,
                "MeshSettings", "meshsettings", ["meshsetting", "settings"], Maille;
        }
    };
}
pub use with_kinds;

/// For `skip_serializing_if`: whether a value is its type's default.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
