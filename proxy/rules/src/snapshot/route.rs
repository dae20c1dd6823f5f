//! HTTP routes with precompiled matchers, in evaluation order.

use super::Faults;
use crate::filter::Filters;
use crate::matcher::RouteMatch;
use crate::serialize::readable;
use http::StatusCode;
use http::request::Parts;
use serde::{Serialize, Serializer};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The route table for one port of a service.
#[derive(Debug, Clone, Serialize)]
#[serde(transparent)]
pub struct Routes {
    /// The first match wins. If none matches, the response is 404.
    pub routes: Vec<Route>,
}

impl Routes {
    /// Returns the index of the first route that matches the request with this `path`.
    pub fn select(&self, path: &str, request: &Parts) -> Option<usize> {
        let mut routes = self.routes.iter();
        routes.position(|route| route.matches.matches_with_path(path, request))
    }
}

/// A request matcher and its action.
#[derive(Debug, Clone, Serialize)]
pub struct Route {
    /// The name in metrics and logs. May be empty.
    pub name: Arc<str>,
    /// The match conditions.
    #[serde(rename = "match")]
    pub matches: RouteMatch,
    /// The action for matching requests.
    pub action: RouteAction,
    /// The filters for every action, which also see the responses that the proxy generates.
    #[serde(flatten, serialize_with = "route_filters")]
    pub filters: Filters,
}

impl Route {
    /// Returns the backends, of which only a route that forwards has any.
    pub fn backends(&self) -> &[Backend] {
        match &self.action {
            RouteAction::Forward(forward) => &forward.backends.backends,
            RouteAction::Redirect(_) | RouteAction::Respond(_) => &[],
        }
    }

    /// Returns whether the route itself responds to a request that cannot have credentials yet: a
    /// CORS preflight request, or one that it redirects to HTTPS. A password must not travel in
    /// plaintext.
    pub fn precedes_login(&self, request: &Parts) -> bool {
        let is_upgrade = |to: &Redirect| {
            to.scheme.as_deref() == Some("https") && to.host.is_none() && to.path.is_none()
        };
        matches!(&self.action, RouteAction::Redirect(to) if is_upgrade(to))
            || self.filters.answers_preflight(request)
    }
}

/// The action of a route.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum RouteAction {
    /// Forward the request to a backend.
    Forward(Forward),
    /// Redirect the client.
    Redirect(Redirect),
    /// Respond directly from the proxy.
    Respond(DirectResponse),
}

/// Settings for forwarding a request.
#[derive(Debug, Clone, Serialize)]
pub struct Forward {
    /// The weighted backends.
    pub backends: Arc<Backends>,
    /// The timeout for the entire exchange, if any.
    #[serde(serialize_with = "readable")]
    pub timeout: Option<Duration>,
    /// The retry policy.
    pub retry: RetryPolicy,
    /// The faults to inject into each attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub faults: Option<Arc<Faults>>,
    /// The session persistence, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Arc<SessionPersistence>>,
    /// The filters that follow the route's.
    #[serde(flatten, serialize_with = "forward_filters")]
    pub filters: Filters,
}

/// The settings that keep the requests of a session on one endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SessionPersistence {
    /// The name of the cookie or header. It is a valid header name.
    pub name: Box<str>,
    /// Whether the session token is in a header instead of a cookie.
    pub in_header: bool,
    /// How long a session lasts after it was established.
    #[serde(serialize_with = "readable")]
    pub timeout: Option<Duration>,
    /// Whether the cookie has the timeout as its `Max-Age`.
    pub permanent: bool,
}

/// A set of weighted backends.
#[derive(Debug, Clone, Serialize)]
#[serde(transparent)]
pub struct Backends {
    /// Never empty.
    pub backends: Vec<Backend>,
    /// The sum of the weights, at least 1.
    #[serde(skip)]
    pub total_weight: u64,
}

impl Backends {
    /// Creates a set that sends all traffic to one cluster.
    pub fn single(cluster: impl Into<Arc<str>>) -> Self {
        Self::new(vec![Backend {
            cluster: cluster.into(),
            weight: 1,
            filters: Filters::default(),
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
#[derive(Debug, Clone, Serialize)]
pub struct Backend {
    /// The cluster. If it is missing from the snapshot, requests get 500 (gRPC: `UNAVAILABLE`).
    pub cluster: Arc<str>,
    /// The backend's share of the total weight.
    pub weight: u32,
    /// The filters that follow the action's.
    #[serde(flatten, serialize_with = "backend_filters")]
    pub filters: Filters,
}

/// The retry policy of a route.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RetryPolicy {
    /// Whether to retry only safe methods (RFC 9110 §9.2.1), and after a reset only if the server
    /// had evidently not read the request, or is silent.
    pub safe_only: bool,
    /// Whether to retry a non-idempotent request (RFC 9110 §9.2.2) only if it was not processed,
    /// or for a gRPC status in `on`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub idempotent_only: bool,
    /// The conditions that trigger a retry.
    pub on: RetryOn,
    /// Statuses for `retriable_status_codes`.
    #[serde(serialize_with = "readable")]
    pub statuses: Vec<StatusCode>,
    /// The number of attempts after the first.
    #[serde(rename = "limit")]
    pub max_retries: u32,
    /// The timeout for each attempt. If `None`, only the route's timeout applies.
    #[serde(serialize_with = "readable")]
    pub per_try_timeout: Option<Duration>,
    /// The first backoff is random between 0 and this. Each further retry doubles the range.
    #[serde(serialize_with = "readable")]
    pub backoff_base: Duration,
    /// The upper bound of the backoff range.
    #[serde(serialize_with = "readable")]
    pub backoff_max: Duration,
    /// The shortest backoff, whatever the jitter.
    #[serde(serialize_with = "readable", skip_serializing_if = "Duration::is_zero")]
    pub backoff_min: Duration,
    /// Whether a per-try timeout triggers a retry, regardless of `on`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_timeout: bool,
    /// Whether the per-try timeout also covers the response's body.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub timeout_covers_body: bool,
}

impl Default for RetryPolicy {
    /// Retries a safe request once if it crossed the close of its connection, or its server went
    /// silent. A request that the server has read may have crashed it, and would crash the next.
    fn default() -> Self {
        Self {
            safe_only: true,
            idempotent_only: false,
            on: RetryOn {
                reset: true,
                ..RetryOn::default()
            },
            statuses: Vec::new(),
            max_retries: 1,
            per_try_timeout: None,
            backoff_base: Duration::ZERO,
            backoff_max: Duration::ZERO,
            backoff_min: Duration::ZERO,
            on_timeout: false,
            timeout_covers_body: false,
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

impl RetryOn {
    /// Returns each condition with its token.
    pub(crate) fn tokens(&mut self) -> [(&'static str, &mut bool); 11] {
        [
            ("5xx", &mut self.server_error),
            ("gateway-error", &mut self.gateway_error),
            ("connect-failure", &mut self.connect_failure),
            ("reset", &mut self.reset),
            ("refused-stream", &mut self.refused_stream),
            ("retriable-status-codes", &mut self.retriable_status_codes),
            ("cancelled", &mut self.cancelled),
            ("deadline-exceeded", &mut self.deadline_exceeded),
            ("resource-exhausted", &mut self.resource_exhausted),
            ("unavailable", &mut self.unavailable),
            ("internal", &mut self.internal),
        ]
    }
}

impl Serialize for RetryOn {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut conditions = *self;
        let tokens = conditions.tokens().into_iter();
        out.collect_seq(tokens.filter_map(|(token, on)| on.then_some(token)))
    }
}

/// A redirect. URL parts that are `None` stay unchanged.
#[derive(Debug, Clone, Serialize)]
pub struct Redirect {
    /// 301, 302, 303, 307 or 308.
    #[serde(serialize_with = "readable")]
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
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum RedirectPath {
    /// Replaces the full path, and also the query if the value has one.
    #[serde(rename = "whole")]
    Full(Box<str>),
    /// Replaces the matched prefix.
    Prefix(Box<str>),
}

/// A response generated by the proxy.
#[derive(Debug, Clone, Serialize)]
pub struct DirectResponse {
    /// The status code.
    #[serde(serialize_with = "readable")]
    pub status: StatusCode,
    /// The response body.
    #[serde(skip)]
    pub body: bytes::Bytes,
}

// The released config dump has these keys even for absent filters. New filters need no entry.

fn route_filters<S: Serializer>(filters: &Filters, out: S) -> Result<S::Ok, S::Error> {
    let absent = json!({"cors": null, "requestHeaders": null, "responseHeaders": null});
    filters.serialize_over(absent, out)
}

fn forward_filters<S: Serializer>(filters: &Filters, out: S) -> Result<S::Ok, S::Error> {
    filters.serialize_over(json!({"rewrite": null, "host": null, "mirrors": []}), out)
}

fn backend_filters<S: Serializer>(filters: &Filters, out: S) -> Result<S::Ok, S::Error> {
    filters.serialize_over(
        json!({"requestHeaders": null, "responseHeaders": null}),
        out,
    )
}
