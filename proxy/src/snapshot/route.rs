//! HTTP routes with precompiled matchers, in evaluation order.

use http::{HeaderName, HeaderValue, StatusCode};
use regex::Regex;
use std::sync::Arc;
use std::time::Duration;

/// The route table for one port of a service.
#[derive(Debug, Clone)]
pub struct Routes {
    /// `<namespace>/<service>:<port>`.
    pub name: Arc<str>,
    /// The first match wins. If none matches, the response is 404.
    pub routes: Vec<Route>,
}

/// A request matcher and its action.
#[derive(Debug, Clone)]
pub struct Route {
    /// The name in metrics and logs. May be empty.
    pub name: Arc<str>,
    /// The match conditions.
    pub matches: RouteMatch,
    /// The action for matching requests.
    pub action: RouteAction,
    /// Request header changes, applied before the backend's.
    pub request_headers: HeaderChanges,
    /// Response header changes, applied after the backend's.
    pub response_headers: HeaderChanges,
    /// The CORS policy, if any.
    pub cors: Option<Box<Cors>>,
}

/// A CORS policy. Fields hold header values, in which `*` echoes the requested value.
#[derive(Debug, Clone)]
pub struct Cors {
    /// Allowed origins. One must match.
    pub origins: Vec<StringMatch>,
    /// Whether credentials such as cookies are allowed.
    pub credentials: bool,
    /// Allowed request methods.
    pub methods: Option<HeaderValue>,
    /// Allowed request headers.
    pub headers: Option<HeaderValue>,
    /// Response headers exposed to scripts.
    pub expose: Option<HeaderValue>,
    /// How long a browser may cache the preflight result, in seconds.
    pub max_age: Option<HeaderValue>,
}

/// The conditions of a route. All must match.
#[derive(Debug, Clone)]
pub struct RouteMatch {
    /// Matches the path, without the query.
    pub path: PathMatch,
    /// Matches the method. `None` matches any.
    pub method: Option<StringMatch>,
    /// Header conditions.
    pub headers: Vec<HeaderMatch>,
    /// Query parameter conditions.
    pub query: Vec<QueryMatch>,
}

/// A path matcher.
#[derive(Debug, Clone)]
pub enum PathMatch {
    /// Matches the exact path.
    Exact(Box<str>),
    /// Matches a byte prefix.
    Prefix(Box<str>),
    /// Matches a prefix of complete path segments. Stored without a trailing `/`.
    Segments(Box<str>),
    /// Matches the entire path against a regex.
    Regex(Regex),
}

/// A string matcher.
#[derive(Debug, Clone)]
pub enum StringMatch {
    /// Matches the exact string.
    Exact(Box<str>),
    /// Matches the entire string. The caller must anchor the pattern at both ends.
    Regex(Regex),
}

/// A header matcher.
#[derive(Debug, Clone)]
pub struct HeaderMatch {
    /// The header name. Multiple values are joined with commas before matching.
    pub name: HeaderName,
    /// The condition on the header.
    pub condition: HeaderCondition,
}

/// A condition on a header.
#[derive(Debug, Clone)]
pub enum HeaderCondition {
    /// The header is present (true) or absent (false).
    Present(bool),
    /// The header's value matches.
    Value(StringMatch),
}

/// A query parameter matcher. Only the first parameter with the name counts.
#[derive(Debug, Clone)]
pub struct QueryMatch {
    /// The parameter name, compared without percent-decoding.
    pub name: Box<str>,
    /// The condition on the value.
    pub condition: StringMatch,
}

/// The action of a route.
#[derive(Debug, Clone)]
pub enum RouteAction {
    /// Forward the request to a backend.
    Forward(Forward),
    /// Redirect the client.
    Redirect(Redirect),
    /// Respond directly from the proxy.
    Respond(DirectResponse),
}

/// Settings for forwarding a request.
#[derive(Debug, Clone)]
pub struct Forward {
    /// The weighted backends.
    pub backends: Arc<Backends>,
    /// The timeout for the entire exchange, if any.
    pub timeout: Option<Duration>,
    /// The path rewrite.
    pub rewrite: Option<PathRewrite>,
    /// The host rewrite.
    pub host: Option<HeaderValue>,
    /// The retry policy.
    pub retry: RetryPolicy,
    /// The request mirrors.
    pub mirrors: Vec<Mirror>,
}

/// A request mirror. Its responses are discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// The target cluster. Nothing is mirrored if it is missing from the snapshot.
    pub cluster: Arc<str>,
    /// The fraction of requests to mirror, per million.
    pub per_million: u32,
}

/// A set of weighted backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backends {
    /// Never empty.
    pub backends: Vec<Backend>,
    /// The sum of the weights, at least 1.
    pub total_weight: u64,
}

impl Backends {
    /// Creates a set that sends all traffic to one cluster.
    pub fn single(cluster: impl Into<Arc<str>>) -> Self {
        Self::new(vec![Backend {
            cluster: cluster.into(),
            weight: 1,
            request_headers: HeaderChanges::default(),
            response_headers: HeaderChanges::default(),
        }])
    }

    /// Creates a set and sums its weights.
    pub fn new(backends: Vec<Backend>) -> Self {
        let total_weight = backends
            .iter()
            .map(|backend| u64::from(backend.weight))
            .sum();
        Self {
            backends,
            total_weight,
        }
    }
}

/// One weighted backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// The cluster. If it is missing from the snapshot, requests get 500 (gRPC: `UNAVAILABLE`).
    pub cluster: Arc<str>,
    /// The backend's share of the total weight.
    pub weight: u32,
    /// Request header changes.
    pub request_headers: HeaderChanges,
    /// Response header changes.
    pub response_headers: HeaderChanges,
}

/// A path rewrite. The query is preserved.
#[derive(Debug, Clone)]
pub enum PathRewrite {
    /// Replaces the matched prefix.
    Prefix(Box<str>),
    /// Replaces every match. The substitution uses the `regex` crate's syntax.
    Regex(Regex, Box<str>),
}

/// The retry policy of a route.
#[derive(Debug, Clone)]
pub struct RetryPolicy {
    /// Whether to retry only safe methods (RFC 9110 §9.2.1).
    pub safe_only: bool,
    /// The conditions that trigger a retry.
    pub on: RetryOn,
    /// Statuses for `retriable_status_codes`.
    pub statuses: Vec<StatusCode>,
    /// The number of attempts after the first.
    pub max_retries: u32,
    /// The timeout for each attempt. If `None`, only the route's timeout applies.
    pub per_try_timeout: Option<Duration>,
    /// The first backoff is random between 0 and this. Each further retry doubles the range.
    pub backoff_base: Duration,
    /// The upper bound of the backoff range.
    pub backoff_max: Duration,
}

impl Default for RetryPolicy {
    /// Retries a safe request once if the exchange is reset before any response, as happens when an
    /// application exits with requests in flight. RFC 9110 §9.2.2 leaves this to the proxy.
    fn default() -> Self {
        Self {
            safe_only: true,
            on: RetryOn {
                reset: true,
                ..RetryOn::default()
            },
            statuses: Vec::new(),
            max_retries: 1,
            per_try_timeout: None,
            backoff_base: Duration::ZERO,
            backoff_max: Duration::ZERO,
        }
    }
}

/// The conditions of Envoy's `retry_on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)] // Each field is named after its token.
pub struct RetryOn {
    pub server_error: bool,
    pub gateway_error: bool,
    pub connect_failure: bool,
    pub reset: bool,
    pub refused_stream: bool,
    pub retriable_status_codes: bool,
    pub cancelled: bool,
    pub deadline_exceeded: bool,
    pub resource_exhausted: bool,
    pub unavailable: bool,
    pub internal: bool,
}

/// A redirect. URL parts that are `None` stay unchanged.
#[derive(Debug, Clone)]
pub struct Redirect {
    /// 301, 302, 303, 307 or 308.
    pub status: StatusCode,
    /// `http` or `https`.
    pub scheme: Option<Box<str>>,
    /// The host.
    pub host: Option<Box<str>>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<RedirectPath>,
}

/// The path of a redirect.
#[derive(Debug, Clone)]
pub enum RedirectPath {
    /// Replaces the full path, and also the query if the value has one.
    Full(Box<str>),
    /// Replaces the matched prefix.
    Prefix(Box<str>),
}

/// A response generated by the proxy.
#[derive(Debug, Clone)]
pub struct DirectResponse {
    /// The status code.
    pub status: StatusCode,
    /// The response body.
    pub body: bytes::Bytes,
}

/// Header modifications. Removals are applied first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeaderChanges {
    /// Headers to set or append, in order.
    pub set: Vec<HeaderChange>,
    /// Headers to remove.
    pub remove: Vec<HeaderName>,
}

impl HeaderChanges {
    /// Returns whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.remove.is_empty()
    }
}

/// A header to set or append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderChange {
    /// The header name.
    pub name: HeaderName,
    /// The header value.
    pub value: HeaderValue,
    /// Whether to append to the existing values instead of replacing them.
    pub append: bool,
}

impl RouteMatch {
    /// Matches every request whose path starts with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self {
            path: PathMatch::Prefix(prefix.into()),
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
        }
    }
}
