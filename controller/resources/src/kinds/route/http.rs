//! Gateway API v1 `HTTPRoute`: matches, modifies and splits HTTP requests.

pub mod cors;
pub mod external_auth;
mod headers;
pub mod mirror;
mod redirect;
mod retry;
mod rewrite;
pub mod session;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackendRef, ParentRef};
use crate::kinds::{Duration, ObjectValidator, StringFormat, is_default, ordered};
use cors::Cors;
use external_auth::ExternalAuth;
pub use headers::Header;
pub(crate) use headers::HeaderModifier;
use mirror::RequestMirror;
pub use redirect::{Redirect, Scheme};
pub use retry::RouteRetry;
pub use rewrite::PathModifier;
pub(crate) use rewrite::UrlRewrite;
use session::SessionPersistence;

/// Matches, modifies and splits HTTP requests to a Service or a Gateway. This is Gateway API's
/// HTTPRoute. Among the routes of a Service, the most specific match wins, as Gateway API
/// specifies; ties go to the route whose name sorts first. Requests that match no rule get a 404
/// response. If a namespace has its own routes for a Service in another namespace (consumer
/// routes), its clients use only those routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct HttpRouteSpec {
    /// The Services or Gateways whose requests are routed. List each parent or port only once.
    #[schemars(length(min = 1))]
    pub parent_refs: Vec<ParentRef>,
    /// The hosts that the route serves on Gateways, such as `shop.example` or `*.example`. They
    /// have no effect for a Service parent. Default: the hosts of the listener.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPattern))]
    pub hostnames: Vec<String>,
    /// The routing rules.
    #[schemars(length(min = 1))]
    pub rules: Vec<Rule>,
}

/// A rule: if any match succeeds, the filters apply and a backend is chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Rule {
    /// The name of the rule, also used in metrics.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: Option<String>,
    /// Match conditions. The rule applies if any entry matches. Default: all requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub matches: Vec<Match>,
    /// Filters for matching requests. Each type may appear once, except `RequestMirror`, which may
    /// be repeated.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// The backends that receive the requests, split by weight. Default: none (requests get a 500
    /// response unless the rule redirects).
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_refs: Vec<BackendRef>,
    /// Timeouts. `0s` disables a timeout. Default: see TrafficPolicy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: Option<Timeouts>,
    /// Retries connection errors, per-attempt timeouts and the listed statuses. A POST or PATCH
    /// that may have been processed is retried only if its match has that `method`, or the route
    /// has the label `maille.dev/retry-methods: all`. Replaces `attempts`, `on` and `backoff` of a
    /// TrafficPolicy. Default: see TrafficPolicy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry: Option<RouteRetry>,
    /// Sends the requests of a session to the same endpoint, regardless of backend weights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_persistence: Option<SessionPersistence>,
    /// Why the rule is unsupported. Its requests get a 500 response. Set only on Kubernetes routes,
    /// because `maille apply` rejects the whole route.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub refused: Option<String>,
}

/// Conditions that must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Match {
    /// Matches the path, excluding the query string. Default: any path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathMatch>,
    /// Header matches. All must match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
    /// Query parameter matches. All must match.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<QueryParamMatch>")]
    pub query_params: Vec<ValueMatch>,
    /// The HTTP method, in upper case. Default: any method.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub method: Option<String>,
}

/// A condition on the path, without the query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PathMatch {
    /// The match type. `PathPrefix` matches whole path segments. A regular expression (RE2 syntax)
    /// must match the whole path. Default: `PathPrefix`.
    #[serde(rename = "type", default)]
    pub match_type: PathMatchType,
    /// The value to match. Default: `/`.
    #[serde(default = "root_path")]
    #[schemars(extend("format" = StringFormat::PathValue))]
    pub value: String,
}

fn root_path() -> String {
    "/".to_owned()
}

/// The type of a path match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PathMatchType {
    /// Matches leading segments: `/a` matches `/a` and `/a/b`, but not `/ab`.
    #[default]
    PathPrefix,
    /// Matches the entire path.
    Exact,
    /// Matches the entire path against a regular expression in RE2 syntax.
    RegularExpression,
}

/// A condition on a header or a query parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ValueMatch {
    /// The match type. A regular expression must match the whole value. Default: `Exact`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub match_type: ValueMatchType,
    /// The header name (case-insensitive).
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub name: String,
    /// The value to match.
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub value: String,
}

/// The schema of a [`ValueMatch`] on a query parameter, which allows any name and value.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
#[expect(dead_code, reason = "only the schema is used")]
struct QueryParamMatch {
    /// The match type. A regular expression must match the whole value. Default: `Exact`.
    #[serde(rename = "type", default)]
    match_type: ValueMatchType,
    /// The parameter name (case-sensitive).
    name: String,
    /// The value to match.
    value: String,
}

/// The type of a header or query parameter match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ValueMatchType {
    /// Matches the entire value.
    #[default]
    Exact,
    /// Matches the entire value against a regular expression.
    RegularExpression,
}

/// A filter on requests or responses. `type` names the one field that is set.
///
/// Each filter has a file in `http_route/` with its type and its cross-field validation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Filter {
    /// Modifies request headers.
    RequestHeaderModifier {
        request_header_modifier: HeaderModifier,
    },
    /// Modifies response headers.
    ResponseHeaderModifier {
        response_header_modifier: HeaderModifier,
    },
    /// Responds with a redirect.
    RequestRedirect { request_redirect: Redirect },
    /// Rewrites the host or path before the request is forwarded.
    #[serde(rename = "URLRewrite")]
    UrlRewrite { url_rewrite: UrlRewrite },
    /// Mirrors requests to another backend and discards its responses.
    RequestMirror { request_mirror: RequestMirror },
    /// Configures cross-origin resource sharing (CORS). The sidecar responds to preflight requests.
    #[serde(rename = "CORS")]
    Cors { cors: Cors },
    /// Forwards a request only if an authorizer allows it. Only gateways support this filter.
    ExternalAuth { external_auth: Box<ExternalAuth> },
}

impl Filter {
    /// Returns the `type` as written in manifests.
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::RequestHeaderModifier { .. } => "RequestHeaderModifier",
            Self::ResponseHeaderModifier { .. } => "ResponseHeaderModifier",
            Self::RequestRedirect { .. } => "RequestRedirect",
            Self::UrlRewrite { .. } => "URLRewrite",
            Self::RequestMirror { .. } => "RequestMirror",
            Self::Cors { .. } => "CORS",
            Self::ExternalAuth { .. } => "ExternalAuth",
        }
    }

    /// Runs the cross-field validation of a filter of `rule`. `at` is the filter's path.
    pub fn validate(&self, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
        let at = |field: &str| format!("{at}.{field}");
        match self {
            Self::RequestHeaderModifier {
                request_header_modifier: modifier,
            } => modifier.validate(&at("requestHeaderModifier"), validator),
            Self::ResponseHeaderModifier {
                response_header_modifier: modifier,
            } => modifier.validate(&at("responseHeaderModifier"), validator),
            Self::RequestRedirect { request_redirect } => {
                request_redirect.validate(rule, &at("requestRedirect"), validator)
            }
            Self::UrlRewrite { url_rewrite } => {
                url_rewrite.validate(rule, &at("urlRewrite"), validator)
            }
            Self::RequestMirror { request_mirror } => {
                request_mirror.validate(&at("requestMirror"), validator)
            }
            Self::Cors { cors } => cors.validate(rule, &at("cors"), validator),
            Self::ExternalAuth { external_auth } => {
                external_auth.validate(&at("externalAuth"), validator)
            }
        }
    }
}

impl Rule {
    /// Returns `timeouts.backendRequest`, unless it is disabled.
    pub fn backend_timeout(&self) -> Option<Duration> {
        self.timeouts?.backend_request.filter(|it| !it.is_zero())
    }
}

/// A rule's timeouts. `0s` disables one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Timeouts {
    /// The timeout for the whole request, including retries. Default: see TrafficPolicy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Option<Duration>,
    /// The timeout for one attempt, including the response's body. Must not exceed `request`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_request: Option<Duration>,
}
