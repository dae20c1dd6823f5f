//! Objects of any kind, and their JSON serialization.

use std::{fmt, sync::Arc};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
    ser::SerializeStruct,
};

use super::{Metadata, RouteSpec};

/// Declares `Kind` and `AnyObject`, and implements `Spec`, from the table of kinds.
macro_rules! kinds {
    ($($kind:ident = $number:tt, $name:literal, $plural:literal, $spec:ident;)*) => {
        /// The resource kinds. The numbers are part of the Raft log's format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
        #[repr(i32)]
        pub enum Kind {
            $(#[doc = $name] $kind = $number,)*
        }

        impl Kind {
            /// Every kind, in display order.
            pub const ALL: [Kind; [$($name),*].len()] = [$(Kind::$kind),*];

            /// Returns the `kind` as written in manifests.
            pub const fn name(self) -> &'static str {
                match self { $(Kind::$kind => $name,)* }
            }

            /// Returns the plural resource name in the Kubernetes API.
            pub const fn plural(self) -> &'static str {
                match self { $(Kind::$kind => $plural,)* }
            }

            /// Returns the JSON Schema of the kind's `spec`.
            pub(crate) fn json_schema(self, generator: &mut SchemaGenerator) -> Schema {
                match self { $(Kind::$kind => super::$spec::json_schema(generator),)* }
            }
        }

        $(impl Spec for super::$spec {
            const KIND: Kind = Kind::$kind;
        })*

        /// An object whose kind is known only at run time.
        #[derive(Clone, Debug, PartialEq)]
        pub enum AnyObject {
            $(#[doc = $name] $kind(Arc<Object<super::$spec>>),)*
        }

        impl AnyObject {
            /// Parses the JSON of an object. Fails if it is not an object of `kind`.
            pub fn from_json(kind: Kind, json: &str) -> Result<Self, KindError> {
                Ok(match kind {
                    $(Kind::$kind => Self::$kind(Arc::new(Object::from_json(json)?)),)*
                })
            }

            /// Returns the canonical JSON for storage.
            pub fn to_json(&self) -> String {
                match self { $(Self::$kind(object) => object.to_json(),)* }
            }

            /// Returns the object's kind.
            pub fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)* }
            }

            /// Returns the object's metadata.
            pub fn metadata(&self) -> &Metadata {
                match self { $(Self::$kind(object) => &object.metadata,)* }
            }
        }
    };
}

// The kinds in display order. The numbers are part of the Raft log's format.
kinds! {
    Service = 0, "Service", "services", ServiceSpec;
    HttpRoute = 1, "HTTPRoute", "httproutes", HttpRouteSpec;
    GrpcRoute = 6, "GRPCRoute", "grpcroutes", GrpcRouteSpec;
    TlsRoute = 8, "TLSRoute", "tlsroutes", TlsRouteSpec;
    TcpRoute = 7, "TCPRoute", "tcproutes", TcpRouteSpec;
    Workload = 2, "Workload", "workloads", WorkloadSpec;
    AuthorizationPolicy = 3, "AuthorizationPolicy", "authorizationpolicies",
        AuthorizationPolicySpec;
    TrafficPolicy = 4, "TrafficPolicy", "trafficpolicies", TrafficPolicySpec;
    FaultPolicy = 9, "FaultPolicy", "faultpolicies", FaultPolicySpec;
    JwtPolicy = 11, "JWTPolicy", "jwtpolicies", JwtPolicySpec;
    RateLimitPolicy = 10, "RateLimitPolicy", "ratelimitpolicies", RateLimitPolicySpec;
    ExternalService = 12, "ExternalService", "externalservices", ExternalServiceSpec;
    BackendTlsPolicy = 13, "BackendTLSPolicy", "backendtlspolicies", BackendTlsPolicySpec;
    Gateway = 14, "Gateway", "gateways", GatewaySpec;
    ListenerSet = 15, "ListenerSet", "listenersets", ListenerSetSpec;
    GatewayClass = 16, "GatewayClass", "gatewayclasses", GatewayClassSpec;
    GatewayParameters = 21, "GatewayParameters", "gatewayparameters", GatewayParametersSpec;
    ReferenceGrant = 17, "ReferenceGrant", "referencegrants", ReferenceGrantSpec;
    Secret = 18, "Secret", "secrets", SecretSpec;
    ConfigMap = 19, "ConfigMap", "configmaps", ConfigMapSpec;
    Namespace = 20, "Namespace", "namespaces", NamespaceSpec;
    MeshSettings = 5, "MeshSettings", "meshsettings", MeshSettingsSpec;
}

impl Kind {
    /// Returns the `apiVersion` as written in manifests.
    pub const fn api_version(self) -> &'static str {
        match self {
            Kind::Service | Kind::Secret | Kind::ConfigMap | Kind::Namespace => "v1",
            Kind::BackendTlsPolicy
            | Kind::Gateway
            | Kind::ListenerSet
            | Kind::GatewayClass
            | Kind::ReferenceGrant => "gateway.networking.k8s.io/v1",
            kind if kind.is_route() => "gateway.networking.k8s.io/v1",
            _ => "maille.dev/v1alpha1",
        }
    }

    /// Returns whether objects of the kind have no namespace in Kubernetes. The mesh stores them
    /// under [`crate::model::mesh::cluster_name`].
    pub const fn is_cluster_scoped(self) -> bool {
        matches!(
            self,
            Kind::MeshSettings | Kind::GatewayClass | Kind::Namespace
        )
    }

    /// Returns whether the kind is one of those that the mesh stores for gateways.
    pub const fn is_gateway_kind(self) -> bool {
        self.is_general_purpose()
            || matches!(
                self,
                Kind::Gateway
                    | Kind::ListenerSet
                    | Kind::GatewayClass
                    | Kind::GatewayParameters
                    | Kind::ReferenceGrant
            )
    }

    /// Returns whether most objects of the kind do not concern the mesh. Their manifests have no
    /// `spec` that the mesh uses.
    pub const fn is_general_purpose(self) -> bool {
        matches!(self, Kind::Secret | Kind::ConfigMap | Kind::Namespace)
    }

    /// Returns the field of a manifest that holds the values of the kind's `spec` type.
    pub const fn body_field(self) -> &'static str {
        match self {
            Kind::Secret | Kind::ConfigMap => "data",
            _ => "spec",
        }
    }

    /// Returns whether the kind is a route, with parents and backends.
    pub const fn is_route(self) -> bool {
        matches!(self, Kind::HttpRoute | Kind::GrpcRoute) || self.routes_connections()
    }

    /// Returns whether the kind routes connections rather than requests.
    pub const fn routes_connections(self) -> bool {
        matches!(self, Kind::TlsRoute | Kind::TcpRoute)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The `spec` type of a kind.
pub trait Spec:
    Serialize + DeserializeOwned + Clone + PartialEq + fmt::Debug + Send + Sync + 'static
{
    /// The kind that has this `spec`.
    const KIND: Kind;
}

/// A Kubernetes-shaped object. Its JSON has `apiVersion`, `kind`, `metadata` and `spec`, in this
/// order.
#[derive(Clone, Debug, PartialEq)]
pub struct Object<S> {
    /// Name, namespace, labels, annotations.
    pub metadata: Metadata,
    /// The desired state.
    pub spec: S,
}

impl<S: Spec> Object<S> {
    /// Returns the canonical JSON for storage: compact, in fixed field order, with sorted maps and
    /// no defaults.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self)
            .expect("an object's maps have string keys, so it always serializes")
    }

    /// Parses stored JSON. Fails if it is not an object of this kind.
    pub fn from_json(json: &str) -> Result<Self, KindError> {
        serde_json::from_str(json).map_err(|source| KindError {
            kind: S::KIND,
            source,
        })
    }
}

/// The error for JSON that is not an object of the expected kind.
#[derive(Debug, thiserror::Error)]
#[error("JSON does not read as {kind}")]
pub struct KindError {
    kind: Kind,
    source: serde_json::Error,
}

impl<S: Spec> Serialize for Object<S> {
    fn serialize<Z: Serializer>(&self, serializer: Z) -> Result<Z::Ok, Z::Error> {
        let mut fields = serializer.serialize_struct("Object", 4)?;
        fields.serialize_field("apiVersion", S::KIND.api_version())?;
        fields.serialize_field("kind", S::KIND.name())?;
        fields.serialize_field("metadata", &self.metadata)?;
        fields.serialize_field("spec", &self.spec)?;
        fields.end()
    }
}

impl<'de, S: Spec> Deserialize<'de> for Object<S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = RawObject::<S>::deserialize(deserializer)?;
        if raw.kind != S::KIND.name() || raw.api_version != S::KIND.api_version() {
            let (kind, version) = (S::KIND.name(), S::KIND.api_version());
            return Err(D::Error::custom(format!(
                "expected apiVersion `{version}` and kind `{kind}`"
            )));
        }
        Ok(Self {
            metadata: raw.metadata,
            spec: raw.spec,
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, bound = "S: Spec")]
struct RawObject<S> {
    api_version: String,
    kind: String,
    metadata: Metadata,
    spec: S,
}

impl AnyObject {
    /// Returns the spec if the object is a route.
    pub fn route(&self) -> Option<&dyn RouteSpec> {
        Some(match self {
            Self::HttpRoute(route) => &route.spec,
            Self::GrpcRoute(route) => &route.spec,
            Self::TlsRoute(route) => &route.spec,
            Self::TcpRoute(route) => &route.spec,
            _ => return None,
        })
    }

    /// Returns the mutable spec if the object is a route.
    pub fn route_mut(&mut self) -> Option<&mut dyn RouteSpec> {
        Some(match self {
            Self::HttpRoute(route) => &mut Arc::make_mut(route).spec,
            Self::GrpcRoute(route) => &mut Arc::make_mut(route).spec,
            Self::TlsRoute(route) => &mut Arc::make_mut(route).spec,
            Self::TcpRoute(route) => &mut Arc::make_mut(route).spec,
            _ => return None,
        })
    }
}
