//! Gateway API v1 `GRPCRoute` with Services as parents: matches, modifies and splits gRPC calls.

use serde::{Deserialize, Serialize};

use super::{
    Kind, Object, Spec,
    http_route::{BackendRef, Filter, ParentRef, Rule, ValueMatch, ValueMatchType},
    is_default,
};

/// A `GRPCRoute` object.
pub type GrpcRoute = Object<GrpcRouteSpec>;

/// The spec of a `GRPCRoute`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrpcRouteSpec {
    /// The Services whose calls are routed, as in `HTTPRoute`.
    pub parent_refs: Vec<ParentRef>,
    /// At least one rule. Rules are evaluated by Gateway API precedence, not in list order.
    pub rules: Vec<GrpcRule>,
}

impl Spec for GrpcRouteSpec {
    const KIND: Kind = Kind::GrpcRoute;
}

/// A rule: if any match succeeds, the filters apply and a backend is chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrpcRule {
    /// A name for display and metrics.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// Any match may succeed. Empty matches every call.
    #[serde(default, skip_serializing_if = "is_default")]
    pub matches: Vec<GrpcMatch>,
    /// Filters, at most one of each type except mirrors.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// The backends. If empty, calls fail with UNAVAILABLE.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_refs: Vec<BackendRef>,
    /// Why the rule is unsupported. Its calls fail with UNAVAILABLE. Set only on Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: Option<String>,
}

impl GrpcRule {
    /// Returns the rule's filters and backends as an `HTTPRoute` rule without matches.
    pub fn to_http_rule(&self) -> Rule {
        Rule {
            name: self.name.clone(),
            filters: self.filters.clone(),
            backend_refs: self.backend_refs.clone(),
            refused: self.refused.clone(),
            ..Rule::default()
        }
    }
}

/// Conditions that must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrpcMatch {
    /// The service and method. Defaults to any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<MethodMatch>,
    /// Header conditions, which must all match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
}

/// A condition on the gRPC service and method. At least one of them must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MethodMatch {
    /// The match type for both.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub match_type: ValueMatchType,
    /// The service with its package, such as `shop.Cart`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service: Option<String>,
    /// The method without its service, such as `Add`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<String>,
}
