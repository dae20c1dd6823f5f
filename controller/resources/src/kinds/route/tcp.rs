//! Gateway API v1 `TCPRoute`: splits the connections to a Service or a Gateway.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackendRef, ParentRef};
use crate::kinds::{StringFormat, is_default, ordered};

/// Splits TCP connections to a Service or a Gateway. This is Gateway API's TCPRoute.
/// Parents work as in HTTPRoute. Each connection goes to a backend chosen by weight. A namespace
/// can attach one TCPRoute to a port, and then no other route. On a port without `appProtocol`, a
/// TCPRoute turns off HTTP detection. On a listener, the oldest TCPRoute gets all connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TcpRouteSpec {
    /// The Services or Gateways whose connections are routed. List each parent or port only once.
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
