//! Gateway API v1 `HTTPRoute` with Services as parents: matches, modifies and splits HTTP requests.

pub mod cors;
pub mod mirror;

use serde::{Deserialize, Serialize};

use super::{Duration, Kind, Object, ServicePort, Spec, is_default};
use crate::model::Name;
use cors::Cors;
use mirror::RequestMirror;

/// An `HTTPRoute` object.
pub type HttpRoute = Object<HttpRouteSpec>;

/// The spec of an `HTTPRoute`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HttpRouteSpec {
    /// The Services whose requests are routed, at least one. For a Service in another namespace,
    /// the route applies only to clients in its own.
    pub parent_refs: Vec<ParentRef>,
    /// At least one rule. Rules are evaluated by Gateway API precedence, not in list order.
    pub rules: Vec<Rule>,
}

impl Spec for HttpRouteSpec {
    const KIND: Kind = Kind::HttpRoute;
}

/// A Service that the route attaches to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ParentRef {
    /// Empty, for the core API group. The long form `core` is accepted as input.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// Always `Service`.
    pub kind: ServiceKind,
    /// The service's name.
    pub name: String,
    /// The Service's namespace. Defaults to the route's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    /// One port of the Service. Defaults to all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// One port of the Service, by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub section_name: Option<String>,
}

impl ParentRef {
    /// Returns the Service's name, defaulting the namespace to that of `route`.
    pub fn service(&self, route: &Name) -> Name {
        let namespace = self.namespace.as_deref().unwrap_or(&route.namespace);
        Name::new(namespace, self.name.as_str())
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

/// The only kind that a reference may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceKind {
    /// core v1 `Service`.
    #[default]
    Service,
}

/// A rule: if any match succeeds, the filters apply and a backend is chosen by weight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rule {
    /// A name for display and metrics.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
    /// Any match may succeed. Empty matches every request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub matches: Vec<Match>,
    /// Filters, at most one of each type except mirrors.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// The backends. If empty and there is no redirect, requests get a 500 response.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_refs: Vec<BackendRef>,
    /// The request and attempt timeouts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: Option<Timeouts>,
    /// Why the rule is unsupported. Its requests get a 500 response. Set only on Kubernetes routes,
    /// because `maille apply` rejects the whole route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: Option<String>,
}

/// Conditions that must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Match {
    /// The path condition. Defaults to any path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathMatch>,
    /// Header conditions, which must all match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
    /// Query parameter conditions, which must all match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub query_params: Vec<ValueMatch>,
    /// The HTTP method, in upper case.
    #[serde(default, skip_serializing_if = "is_default")]
    pub method: Option<String>,
}

/// A condition on the path, without the query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PathMatch {
    /// The match type.
    #[serde(rename = "type", default)]
    pub match_type: PathMatchType,
    /// The path, which starts with `/`, or a regular expression.
    #[serde(default = "root_path")]
    pub value: String,
}

fn root_path() -> String {
    "/".to_owned()
}

/// The type of a path match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatchType {
    /// Matches the entire path.
    Exact,
    /// Matches leading segments: `/a` matches `/a` and `/a/b`, but not `/ab`.
    #[default]
    PathPrefix,
    /// Matches the entire path against a regular expression in RE2 syntax.
    RegularExpression,
}

/// A condition on a header or a query parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ValueMatch {
    /// The match type.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub match_type: ValueMatchType,
    /// The name, which is case-insensitive for a header and case-sensitive for a parameter.
    pub name: String,
    /// The value or regular expression to match.
    pub value: String,
}

/// The type of a header or query parameter match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueMatchType {
    /// Matches the entire value.
    #[default]
    Exact,
    /// Matches the entire value against a regular expression.
    RegularExpression,
}

/// A filter on requests or responses. `type` names the one field that is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
#[expect(missing_docs, reason = "the names come from Gateway API")]
pub enum Filter {
    RequestHeaderModifier {
        #[serde(rename = "requestHeaderModifier")]
        request_header_modifier: HeaderModifier,
    },
    ResponseHeaderModifier {
        #[serde(rename = "responseHeaderModifier")]
        response_header_modifier: HeaderModifier,
    },
    RequestRedirect {
        #[serde(rename = "requestRedirect")]
        request_redirect: Redirect,
    },
    #[serde(rename = "URLRewrite")]
    UrlRewrite {
        #[serde(rename = "urlRewrite")]
        url_rewrite: UrlRewrite,
    },
    RequestMirror {
        #[serde(rename = "requestMirror")]
        request_mirror: RequestMirror,
    },
    #[serde(rename = "CORS")]
    Cors { cors: Cors },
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
        }
    }
}

/// Header modifications, applied in the order `set`, `add`, `remove`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HeaderModifier {
    /// Headers that replace any existing values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub set: Vec<Header>,
    /// Headers that are appended to any existing values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub add: Vec<Header>,
    /// The names of headers to remove.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remove: Vec<String>,
}

/// A header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Header {
    pub name: String,
    pub value: String,
}

/// A redirect response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Redirect {
    /// `http` or `https`. Defaults to the request's scheme.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheme: Option<Scheme>,
    /// Defaults to the request's host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// Defaults to the request's path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathModifier>,
    /// Defaults to the port of `scheme` if that is set, and otherwise to the listener's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// 301, 302, 303, 307 or 308. Defaults to 302.
    #[serde(default, skip_serializing_if = "is_default")]
    pub status_code: Option<u16>,
}

/// A URL's scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Scheme {
    Http,
    Https,
}

/// A rewrite of the request's host or path before it is forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UrlRewrite {
    /// Replaces `Host`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// Replaces the path or its matched prefix.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathModifier>,
}

/// A path replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
#[expect(missing_docs, reason = "the names come from Gateway API")]
pub enum PathModifier {
    ReplaceFullPath {
        #[serde(rename = "replaceFullPath")]
        replace_full_path: String,
    },
    /// Valid only with a `PathPrefix` match.
    ReplacePrefixMatch {
        #[serde(rename = "replacePrefixMatch")]
        replace_prefix_match: String,
    },
}

/// A weighted backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackendRef {
    /// Empty, for the core API group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// Always `Service`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: ServiceKind,
    /// The service's name.
    pub name: String,
    /// The Service's namespace. Defaults to the route's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    /// A port of that service.
    pub port: u16,
    /// The backend's share of traffic, relative to the sum of all weights.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// Filters for this backend only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// Why the backend gets no traffic even if it exists. Its share of requests fails. Set only on
    /// Kubernetes routes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: Option<BackendRefusal>,
}

/// Gateway API's reason for rejecting a backend reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackendRefusal {
    /// The backend is not a `Service`.
    InvalidKind,
    /// The backend's namespace has no `ReferenceGrant` for the route.
    RefNotPermitted,
}

impl BackendRef {
    /// Returns the Service's name, defaulting the namespace to that of `route`.
    pub fn service(&self, route: &Name) -> Name {
        let namespace = self.namespace.as_deref().unwrap_or(&route.namespace);
        Name::new(namespace, self.name.as_str())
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

/// A rule's timeouts. `0s` disables one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Timeouts {
    /// The timeout of the whole request, including retries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Option<Duration>,
    /// The timeout of one attempt. It must not exceed `request`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_request: Option<Duration>,
}
