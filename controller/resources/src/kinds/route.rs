//! The parts that all route kinds share: parents, and rules with backends.

pub mod grpc;
pub mod http;
pub mod precedence;
pub mod grpc_match;
pub mod tcp;
pub mod tls;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::external_service::service_name;
use super::peering::import_name;
use super::{
    GrpcRouteSpec, HttpRouteSpec, Kind, ServicePort, StringFormat, TcpRouteSpec, TlsRouteSpec,
    external_service::EXTERNAL_GROUP, gateway::GATEWAY_GROUP, is_default, ordered,
    route::http::Filter,
};
use crate::{Name, ObjectKey};

/// A Service, a Gateway or a ListenerSet that the route attaches to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ParentRef {
    /// The API group. An ExternalService needs `maille.dev`. Default: the group of `kind`.
    // Stored as `kind.group()`, by which the feature level gates the newer kinds.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = ["", "core", "maille.dev", "gateway.networking.k8s.io"]))]
    pub group: String,
    /// The kind of the parent. Default: `Gateway`.
    #[serde(default = "gateway_kind")]
    pub kind: ParentKind,
    /// The name of the parent.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// The namespace of the parent. If a Service's differs from the route's, this is a consumer
    /// route: it applies only to clients in the route's namespace, and for them replaces the routes
    /// in the Service's namespace. Default: the route's namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
    /// Restricts the route to one port of the parent. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// Restricts the route to the Service port or the listener with this name. If `port` is also
    /// set, both must match. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub section_name: Option<String>,
}

/// The kinds that a route's parent may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ParentKind {
    /// core v1 `Service`.
    #[default]
    Service,
    /// Maille's `ExternalService`.
    ExternalService,
    /// Gateway API's `Gateway`.
    Gateway,
    /// Gateway API's `ListenerSet`.
    ListenerSet,
}

const fn gateway_kind() -> ParentKind {
    ParentKind::Gateway
}

impl ParentKind {
    /// Returns the API group as it is stored.
    pub const fn group(self) -> &'static str {
        match self {
            Self::Service => "",
            Self::ExternalService => EXTERNAL_GROUP,
            Self::Gateway | Self::ListenerSet => GATEWAY_GROUP,
        }
    }

    /// Returns the kind of the parent object.
    pub const fn object_kind(self) -> Kind {
        match self {
            Self::Service => Kind::Service,
            Self::ExternalService => Kind::ExternalService,
            Self::Gateway => Kind::Gateway,
            Self::ListenerSet => Kind::ListenerSet,
        }
    }

    /// Returns whether a gateway proxy serves the routes of such a parent.
    pub const fn has_listeners(self) -> bool {
        matches!(self, Self::Gateway | Self::ListenerSet)
    }
}

impl ParentRef {
    /// Returns the name of a Service parent, defaulting the namespace to that of `route`.
    pub fn service(&self, route: &Name) -> Option<Name> {
        let kind = match self.kind {
            ParentKind::Service => ServiceKind::Service,
            ParentKind::ExternalService => ServiceKind::ExternalService,
            ParentKind::Gateway | ParentKind::ListenerSet => return None,
        };
        let namespace = self.namespace.as_deref().unwrap_or(&route.namespace);
        Some(kind.service(namespace, &self.name))
    }

    /// Returns the key of a Gateway or ListenerSet parent.
    pub fn gateway(&self, route: &Name) -> Option<ObjectKey> {
        let has_listeners = self.kind.has_listeners();
        has_listeners.then(|| self.key(&route.namespace))
    }

    /// Returns the key of the parent of a route in `namespace`.
    pub fn key(&self, namespace: &str) -> ObjectKey {
        let namespace = self.namespace.as_deref().unwrap_or(namespace);
        let name = Name::new(namespace, self.name.as_str());
        ObjectKey::new(self.kind.object_kind(), name)
    }

    /// Returns whether the reference selects the listener with this name and port.
    pub fn selects_listener(&self, name: &str, port: u16) -> bool {
        self.port.is_none_or(|expected| expected == port)
            && self.section_name.as_ref().is_none_or(|it| it == name)
    }

    /// Returns whether the reference selects this port of the Service.
    pub fn matches_port(&self, port: &ServicePort) -> bool {
        self.port.is_none_or(|expected| expected == port.port)
            && self
                .section_name
                .as_ref()
                .is_none_or(|expected| *expected == port.name)
    }
}

/// The kinds that a reference to a Service may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceKind {
    /// core v1 `Service`.
    #[default]
    Service,
    /// Maille's `ExternalService`.
    ExternalService,
    /// The Multi-Cluster Services API's `ServiceImport`.
    ServiceImport,
}

impl ServiceKind {
    /// Returns the API group as it is stored.
    pub const fn group(self) -> &'static str {
        match self {
            Self::Service => "",
            Self::ExternalService => EXTERNAL_GROUP,
            Self::ServiceImport => super::peering::MULTICLUSTER_GROUP,
        }
    }

    /// Returns the name under which the mesh finds an object of this kind.
    pub fn service(self, namespace: &str, name: &str) -> Name {
        let name = Name::new(namespace, name);
        match self {
            Self::Service => name,
            Self::ExternalService => service_name(&name),
            Self::ServiceImport => import_name(&name),
        }
    }
}

/// A weighted backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendRef {
    /// The API group, which is `maille.dev` for an ExternalService and `multicluster.x-k8s.io` for
    /// a ServiceImport. Default: core.
    // `core` is stored as the empty string.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = ["", "core", "maille.dev", "multicluster.x-k8s.io"]))]
    pub group: String,
    /// The kind of the backend. Default: `Service`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: ServiceKind,
    /// The name of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The namespace of the Service. Default: the route's namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
    /// A port of the Service.
    pub port: u16,
    /// The backend's share of the traffic is its weight divided by the sum of all weights.
    /// Default: 1.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    #[schemars(range(max = 1_000_000))]
    pub weight: u32,
    /// Filters for this backend only. Only header modifiers are allowed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// Why the backend gets no traffic even if it exists. Its share of requests fails. Set only on
    /// Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub refused: Option<BackendRejection>,
}

/// Gateway API's reason for rejecting a backend reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackendRejection {
    /// The backend is not a `Service`.
    InvalidKind,
    /// The backend's namespace has no `ReferenceGrant` for the route.
    RefNotPermitted,
}

impl BackendRef {
    /// Returns the Service's name, defaulting the namespace to that of `route`.
    pub fn service(&self, route: &Name) -> Name {
        let namespace = self.namespace.as_deref().unwrap_or(&route.namespace);
        self.kind.service(namespace, &self.name)
    }
}

const fn one() -> u32 {
    1
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde calls it with a reference"
)]
const fn is_one(weight: &u32) -> bool {
    *weight == 1
}

/// The spec of a route of any kind.
pub trait RouteSpec {
    /// Returns the objects that the route attaches to.
    fn parents(&self) -> &[ParentRef];
    /// Returns the rules, in order.
    fn rules(&self) -> Vec<AnyRule<'_>>;
    /// Returns the parents and the rules, mutably.
    fn parts_mut(&mut self) -> (&mut Vec<ParentRef>, Vec<AnyRuleMut<'_>>);
}

/// A view of a rule of any route kind.
#[derive(Clone, Copy, Debug)]
pub struct AnyRule<'a> {
    pub name: Option<&'a str>,
    pub backend_refs: &'a [BackendRef],
    pub filters: &'a [Filter],
    pub refused: Option<&'a str>,
}

/// A mutable view of a rule of any route kind.
#[derive(Debug)]
pub struct AnyRuleMut<'a> {
    pub backend_refs: &'a mut [BackendRef],
    pub filters: &'a mut [Filter],
    pub refused: &'a mut Option<String>,
}

/// Implements `RouteSpec`. The kinds differ in their matches, and in whether rules have filters.
macro_rules! route_spec {
    ($spec:ty, $rule:ident: $filters:expr, $filters_mut:expr) => {
        impl RouteSpec for $spec {
            fn parents(&self) -> &[ParentRef] {
                &self.parent_refs
            }

            fn rules(&self) -> Vec<AnyRule<'_>> {
                let rules = self.rules.iter().map(|$rule| AnyRule {
                    name: $rule.name.as_deref(),
                    backend_refs: &$rule.backend_refs,
                    filters: $filters,
                    refused: $rule.refused.as_deref(),
                });
                rules.collect()
            }

            fn parts_mut(&mut self) -> (&mut Vec<ParentRef>, Vec<AnyRuleMut<'_>>) {
                let rules = self.rules.iter_mut().map(|$rule| AnyRuleMut {
                    backend_refs: &mut $rule.backend_refs,
                    filters: $filters_mut,
                    refused: &mut $rule.refused,
                });
                (&mut self.parent_refs, rules.collect())
            }
        }
    };
}

route_spec!(HttpRouteSpec, rule: &rule.filters, &mut rule.filters);
route_spec!(GrpcRouteSpec, rule: &rule.filters, &mut rule.filters);
route_spec!(TcpRouteSpec, rule: &[], &mut []);
route_spec!(TlsRouteSpec, rule: &[], &mut []);
