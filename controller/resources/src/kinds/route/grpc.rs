//! Gateway API v1 `GRPCRoute`: matches, modifies and splits gRPC calls.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    BackendRef, ParentRef,
    http::{Filter, Rule, ValueMatch, ValueMatchType, session::SessionPersistence},
};
use crate::kinds::{StringFormat, is_default, ordered};

/// The types of [`Filter`] that a `GRPCRoute` accepts, in rules and in backends.
const FILTER_TYPES: &[&str] = &[
    "RequestHeaderModifier",
    "ResponseHeaderModifier",
    "RequestMirror",
];

/// Matches, modifies and splits gRPC calls to a Service or a Gateway. This is Gateway API's
/// GRPCRoute. Parents and precedence work as in HTTPRoute. Calls that match no rule fail
/// with `UNIMPLEMENTED`. A namespace can attach HTTPRoutes or GRPCRoutes to a Service port, but
/// not both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrpcRouteSpec {
    /// The Services or Gateways whose calls are routed. List each parent or port only once.
    #[schemars(length(min = 1))]
    pub parent_refs: Vec<ParentRef>,
    /// The hosts that the route serves on Gateways, such as `shop.example` or `*.example`. They
    /// have no effect for a Service parent. Default: the hosts of the listener.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPattern))]
    pub hostnames: Vec<String>,
    /// The routing rules.
    #[schemars(length(min = 1), extend("variants" = FILTER_TYPES))]
    pub rules: Vec<GrpcRule>,
}

/// A rule: if any match succeeds, the filters apply and a backend is chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrpcRule {
    /// The name of the rule, also used in metrics.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: Option<String>,
    /// Match conditions. The rule applies if any entry matches. Default: all calls.
    #[serde(default, skip_serializing_if = "is_default")]
    pub matches: Vec<GrpcMatch>,
    /// Filters for matching requests. Each type may appear once, except `RequestMirror`, which may
    /// be repeated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// The backends that receive the calls, split by weight. Default: none (calls fail with
    /// `UNAVAILABLE`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_refs: Vec<BackendRef>,
    /// Sends the calls of a session to the same endpoint, regardless of backend weights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_persistence: Option<SessionPersistence>,
    /// Why the rule is unsupported. Its calls fail with UNAVAILABLE. Set only on Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub refused: Option<String>,
}

impl GrpcRule {
    /// Returns the rule as an `HTTPRoute` rule without matches.
    pub fn to_http_rule(&self) -> Rule {
        Rule {
            name: self.name.clone(),
            filters: self.filters.clone(),
            backend_refs: self.backend_refs.clone(),
            session_persistence: self.session_persistence.clone(),
            refused: self.refused.clone(),
            ..Rule::default()
        }
    }
}

/// Conditions that must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrpcMatch {
    /// Matches the gRPC service, the method, or both. Default: any method.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<MethodMatch>,
    /// Header matches. All must match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
}

/// A condition on the gRPC service and method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct MethodMatch {
    /// The match type for both names. A regular expression (RE2 syntax) must match the whole name.
    /// Default: `Exact`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub match_type: ValueMatchType,
    /// The gRPC service, including its package, such as `shop.Cart`. Default: any service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service: Option<String>,
    /// The gRPC method, such as `Add`. Default: any method.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<String>,
}
