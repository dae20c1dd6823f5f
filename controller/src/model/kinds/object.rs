//! Objects of any kind, and their JSON serialization.

use std::{fmt, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
    ser::SerializeStruct,
};

use super::{
    AuthorizationPolicy, GrpcRoute, HttpRoute, MeshSettings, Metadata, RouteSpec, Service,
    TcpRoute, TlsRoute, TrafficPolicy, Workload,
};

/// The resource kinds. The numbers are part of the Raft log's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// core v1 `Service`.
    Service = 0,
    /// Gateway API `HTTPRoute`.
    HttpRoute = 1,
    /// `Workload`: an application on a host.
    Workload = 2,
    /// `AuthorizationPolicy`: access control.
    AuthorizationPolicy = 3,
    /// `TrafficPolicy`: client-side traffic settings for a Service.
    TrafficPolicy = 4,
    /// `MeshSettings`: mesh-wide settings.
    MeshSettings = 5,
    /// Gateway API `GRPCRoute`.
    GrpcRoute = 6,
    /// Gateway API `TCPRoute`.
    TcpRoute = 7,
    /// Gateway API `TLSRoute`.
    TlsRoute = 8,
}

impl Kind {
    /// Every kind, in display order.
    pub const ALL: [Kind; 9] = [
        Kind::Service,
        Kind::HttpRoute,
        Kind::GrpcRoute,
        Kind::TlsRoute,
        Kind::TcpRoute,
        Kind::Workload,
        Kind::AuthorizationPolicy,
        Kind::TrafficPolicy,
        Kind::MeshSettings,
    ];

    /// Returns the `kind` as written in manifests.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Service => "Service",
            Kind::HttpRoute => "HTTPRoute",
            Kind::GrpcRoute => "GRPCRoute",
            Kind::TlsRoute => "TLSRoute",
            Kind::TcpRoute => "TCPRoute",
            Kind::Workload => "Workload",
            Kind::AuthorizationPolicy => "AuthorizationPolicy",
            Kind::TrafficPolicy => "TrafficPolicy",
            Kind::MeshSettings => "MeshSettings",
        }
    }

    /// Returns the plural resource name in the Kubernetes API.
    pub const fn plural(self) -> &'static str {
        match self {
            Kind::Service => "services",
            Kind::HttpRoute => "httproutes",
            Kind::GrpcRoute => "grpcroutes",
            Kind::TlsRoute => "tlsroutes",
            Kind::TcpRoute => "tcproutes",
            Kind::Workload => "workloads",
            Kind::AuthorizationPolicy => "authorizationpolicies",
            Kind::TrafficPolicy => "trafficpolicies",
            Kind::MeshSettings => "meshsettings",
        }
    }

    /// Returns the `apiVersion` as written in manifests.
    pub const fn api_version(self) -> &'static str {
        match self {
            Kind::Service => "v1",
            kind if kind.is_route() => "gateway.networking.k8s.io/v1",
            _ => "maille.dev/v1alpha1",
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

/// An object whose kind is known only at run time.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each variant is named after its kind")]
pub enum AnyObject {
    Service(Arc<Service>),
    HttpRoute(Arc<HttpRoute>),
    GrpcRoute(Arc<GrpcRoute>),
    TlsRoute(Arc<TlsRoute>),
    TcpRoute(Arc<TcpRoute>),
    Workload(Arc<Workload>),
    AuthorizationPolicy(Arc<AuthorizationPolicy>),
    TrafficPolicy(Arc<TrafficPolicy>),
    MeshSettings(Arc<MeshSettings>),
}

impl AnyObject {
    /// Parses the JSON of an object. Fails if it is not an object of `kind`.
    pub fn from_json(kind: Kind, json: &str) -> Result<Self, KindError> {
        Ok(match kind {
            Kind::Service => Self::Service(Arc::new(Object::from_json(json)?)),
            Kind::HttpRoute => Self::HttpRoute(Arc::new(Object::from_json(json)?)),
            Kind::GrpcRoute => Self::GrpcRoute(Arc::new(Object::from_json(json)?)),
            Kind::TlsRoute => Self::TlsRoute(Arc::new(Object::from_json(json)?)),
            Kind::TcpRoute => Self::TcpRoute(Arc::new(Object::from_json(json)?)),
            Kind::Workload => Self::Workload(Arc::new(Object::from_json(json)?)),
            Kind::AuthorizationPolicy => {
                Self::AuthorizationPolicy(Arc::new(Object::from_json(json)?))
            }
            Kind::TrafficPolicy => Self::TrafficPolicy(Arc::new(Object::from_json(json)?)),
            Kind::MeshSettings => Self::MeshSettings(Arc::new(Object::from_json(json)?)),
        })
    }

    /// Returns the canonical JSON for storage.
    pub fn to_json(&self) -> String {
        match self {
            Self::Service(object) => object.to_json(),
            Self::HttpRoute(object) => object.to_json(),
            Self::GrpcRoute(object) => object.to_json(),
            Self::TlsRoute(object) => object.to_json(),
            Self::TcpRoute(object) => object.to_json(),
            Self::Workload(object) => object.to_json(),
            Self::AuthorizationPolicy(object) => object.to_json(),
            Self::TrafficPolicy(object) => object.to_json(),
            Self::MeshSettings(object) => object.to_json(),
        }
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

    /// Returns the object's kind.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Service(_) => Kind::Service,
            Self::HttpRoute(_) => Kind::HttpRoute,
            Self::GrpcRoute(_) => Kind::GrpcRoute,
            Self::TlsRoute(_) => Kind::TlsRoute,
            Self::TcpRoute(_) => Kind::TcpRoute,
            Self::Workload(_) => Kind::Workload,
            Self::AuthorizationPolicy(_) => Kind::AuthorizationPolicy,
            Self::TrafficPolicy(_) => Kind::TrafficPolicy,
            Self::MeshSettings(_) => Kind::MeshSettings,
        }
    }

    /// Returns the object's metadata.
    pub fn metadata(&self) -> &Metadata {
        match self {
            Self::Service(object) => &object.metadata,
            Self::HttpRoute(object) => &object.metadata,
            Self::GrpcRoute(object) => &object.metadata,
            Self::TlsRoute(object) => &object.metadata,
            Self::TcpRoute(object) => &object.metadata,
            Self::Workload(object) => &object.metadata,
            Self::AuthorizationPolicy(object) => &object.metadata,
            Self::TrafficPolicy(object) => &object.metadata,
            Self::MeshSettings(object) => &object.metadata,
        }
    }
}
