//! Gateway API v1 `TCPRoute` with Services as parents: splits the connections to a Service.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Object, StringFormat, is_default, ordered,
    route::{BackendRef, ParentRef},
};

/// A `TCPRoute` object.
pub type TcpRoute = Object<TcpRouteSpec>;

/// Splits TCP connections to a Service. This is Gateway API's TCPRoute with Services as parents.
/// Parents work as in HTTPRoute. Each connection goes to a backend chosen by weight. A namespace
/// can attach one TCPRoute to a port, and then no other route. On a port without `appProtocol`, a
/// TCPRoute turns off HTTP detection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TcpRouteSpec {
    /// The Services whose connections are routed. List each Service or port only once.
    #[schemars(length(min = 1))]
    pub parent_refs: Vec<ParentRef>,
    /// The routing rules. Exactly one is allowed.
    #[schemars(length(min = 1))]
    pub rules: Vec<TcpRule>,
}

/// A rule of a `TCPRoute` or `TLSRoute`. Each connection goes to a backend chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TcpRule {
    /// The name of the rule.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: Option<String>,
    /// The backends that receive the connections, split by weight. Default: none (connections are
    /// rejected).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("omit" = ["filters"]))]
    pub backend_refs: Vec<BackendRef>,
    /// Why the rule is unsupported. Its connections are rejected. Set only on Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub refused: Option<String>,
}
