//! Gateway API v1 `TLSRoute`: splits TLS connections by SNI.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ParentRef, tcp::TcpRule};
use crate::kinds::{StringFormat, ordered};

/// Splits connections that use the application's own TLS by server name (SNI). This is Gateway
/// API's TLSRoute. Parents work as in HTTPRoute. The most specific
/// hostname wins, and connections that match no route are rejected. A port without `appProtocol`
/// accepts only TLS once a TLSRoute is attached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TlsRouteSpec {
    /// The Services or Gateways whose connections are routed. List each parent or port only once.
    #[schemars(length(min = 1))]
    pub parent_refs: Vec<ParentRef>,
    /// The server names (SNI) to match, such as `db.example`. `*.example` matches every name with
    /// that suffix. A Service parent needs at least one. Default: the names of the listener.
    #[serde(default)]
    #[schemars(extend("format" = StringFormat::ServerName))]
    pub hostnames: Vec<String>,
    /// The routing rules. Exactly one is allowed.
    #[schemars(length(min = 1))]
    pub rules: Vec<TcpRule>,
}
