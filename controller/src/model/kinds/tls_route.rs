//! Gateway API v1 `TLSRoute` with Services as parents: splits passthrough TLS connections by SNI.

use serde::{Deserialize, Serialize};

use super::{Kind, Object, Spec, http_route::ParentRef, tcp_route::TcpRule};

/// A `TLSRoute` object.
pub type TlsRoute = Object<TlsRouteSpec>;

/// The spec of a `TLSRoute`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TlsRouteSpec {
    /// The Services whose connections are routed, as in `HTTPRoute`.
    pub parent_refs: Vec<ParentRef>,
    /// At least one server name (SNI) to match, exact or starting with `*.`.
    pub hostnames: Vec<String>,
    /// Exactly one rule, because there is nothing else to match on.
    pub rules: Vec<TcpRule>,
}

impl Spec for TlsRouteSpec {
    const KIND: Kind = Kind::TlsRoute;
}
