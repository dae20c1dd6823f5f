//! Gateway API v1 `TCPRoute` with Services as parents: splits the connections to a Service.

use serde::{Deserialize, Serialize};

use super::{
    Kind, Object, Spec,
    http_route::{BackendRef, ParentRef},
    is_default,
};

/// A `TCPRoute` object.
pub type TcpRoute = Object<TcpRouteSpec>;

/// The spec of a `TCPRoute`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TcpRouteSpec {
    /// The Services whose connections are routed, as in `HTTPRoute`.
    pub parent_refs: Vec<ParentRef>,
    /// Exactly one rule, because there is nothing to match on.
    pub rules: Vec<TcpRule>,
}

impl Spec for TcpRouteSpec {
    const KIND: Kind = Kind::TcpRoute;
}

/// A rule of a `TCPRoute` or `TLSRoute`. Each connection goes to a backend chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TcpRule {
    /// A name for display.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// The backends, without filters. If empty, connections are rejected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_refs: Vec<BackendRef>,
    /// Why the rule is unsupported. Its connections are rejected. Set only on Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: Option<String>,
}
