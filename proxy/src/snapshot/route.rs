//! How HTTP is led: matches compiled once, in the order in which they are tried.

use http::{HeaderName, HeaderValue, StatusCode};
use regex::Regex;
use std::sync::Arc;
use std::time::Duration;

/// The routes of one port of a service.
#[derive(Debug, Clone)]
pub struct Routes {
    /// `<namespace>/<service>:<port>`.
    pub name: Arc<str>,
    /// The first that matches is taken; none: 404.
    pub routes: Vec<Route>,
}

/// What matches, and what is done then.
#[derive(Debug, Clone)]
pub struct Route {
    /// For metrics and the log; may be empty.
    pub name: Arc<str>,
    /// All of it must hold.
    pub matches: RouteMatch,
    /// What is done with the request.
    pub action: RouteAction,
    /// On the request, before the backend's own.
    pub request_headers: HeaderChanges,
    /// On the response, after the backend's own.
    pub response_headers: HeaderChanges,
    /// Which other sites' scripts may call. None: nothing is said of it.
    pub cors: Option<Box<Cors>>,
}

/// Which other sites' scripts may call (CORS). Texts are the headers' values; `*` stands for what was asked for.
#[derive(Debug, Clone)]
pub struct Cors {
    /// One must pass.
    pub origins: Vec<StringMatch>,
    /// Whether cookies and the like may come along.
    pub credentials: bool,
    /// The methods of requests.
    pub methods: Option<HeaderValue>,
    /// The headers of requests.
    pub headers: Option<HeaderValue>,
    /// The headers of answers.
    pub expose: Option<HeaderValue>,
    /// Seconds for which a browser need not ask again.
    pub max_age: Option<HeaderValue>,
}

/// All parts must hold.
#[derive(Debug, Clone)]
pub struct RouteMatch {
    /// Of the path, without the query.
    pub path: PathMatch,
    /// The method. None: any.
    pub method: Option<StringMatch>,
    /// Each must hold.
    pub headers: Vec<HeaderMatch>,
    /// Each must hold.
    pub query: Vec<QueryMatch>,
}

/// A test of the path.
#[derive(Debug, Clone)]
pub enum PathMatch {
    /// The whole path.
    Exact(Box<str>),
    /// The path starts with it, by bytes.
    Prefix(Box<str>),
    /// The path is it, or goes on with `/` after it. Stands without a `/` at its end.
    Segments(Box<str>),
    /// The whole path matches.
    Regex(Regex),
}

/// A test of a text.
#[derive(Debug, Clone)]
pub enum StringMatch {
    /// The whole text.
    Exact(Box<str>),
    /// The whole text matches; whoever builds it anchors the pattern at both ends.
    Regex(Regex),
}

/// A test of one header.
#[derive(Debug, Clone)]
pub struct HeaderMatch {
    /// Whose value is looked at; several values are joined with a comma.
    pub name: HeaderName,
    /// What must hold.
    pub condition: HeaderCondition,
}

/// What a header must be.
#[derive(Debug, Clone)]
pub enum HeaderCondition {
    /// It is there, or it is not.
    Present(bool),
    /// Its value passes.
    Value(StringMatch),
}

/// A test of one query parameter; the first of its name counts.
#[derive(Debug, Clone)]
pub struct QueryMatch {
    /// Compared as it stands in the URL.
    pub name: Box<str>,
    /// What its value must be.
    pub condition: StringMatch,
}

/// What is done with a request.
#[derive(Debug, Clone)]
pub enum RouteAction {
    /// It is sent to a backend.
    Forward(Forward),
    /// The client is told to go elsewhere.
    Redirect(Redirect),
    /// The proxy answers.
    Respond(DirectResponse),
}

/// How a request is sent on.
#[derive(Debug, Clone)]
pub struct Forward {
    /// Who may get it.
    pub backends: Arc<Backends>,
    /// For the whole exchange. None: no limit.
    pub timeout: Option<Duration>,
    /// What becomes of the path.
    pub rewrite: Option<PathRewrite>,
    /// What becomes of the host.
    pub host: Option<HeaderValue>,
    /// When it is tried again.
    pub retry: RetryPolicy,
    /// Who gets copies.
    pub mirrors: Vec<Mirror>,
}

/// Who gets copies of requests; its answers are thrown away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    /// Its cluster. One that the snapshot does not have gets none.
    pub cluster: Arc<str>,
    /// How many of a million requests are copied.
    pub per_million: u32,
}

/// A weighted choice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backends {
    /// At least one.
    pub backends: Vec<Backend>,
    /// The sum of the weights; at least 1.
    pub total_weight: u64,
}

impl Backends {
    /// One cluster that gets everything.
    pub fn single(cluster: impl Into<Arc<str>>) -> Self {
        Self::new(vec![Backend {
            cluster: cluster.into(),
            weight: 1,
            request_headers: HeaderChanges::default(),
            response_headers: HeaderChanges::default(),
        }])
    }

    /// Counts the weights.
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

/// One of the choices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// Its cluster. One that the snapshot does not have answers 500, or `UNAVAILABLE` to a gRPC call.
    pub cluster: Arc<str>,
    /// Its part of the total.
    pub weight: u32,
    /// On the request.
    pub request_headers: HeaderChanges,
    /// On the response.
    pub response_headers: HeaderChanges,
}

/// What becomes of the path; the query stays.
#[derive(Debug, Clone)]
pub enum PathRewrite {
    /// The matched prefix is replaced.
    Prefix(Box<str>),
    /// Every match is replaced; the substitution is in the regex crate's notation.
    Regex(Regex, Box<str>),
}

/// When and how a request is tried again.
#[derive(Debug, Clone)]
pub struct RetryPolicy {
    /// Only one that changes nothing (RFC 9110 §9.2.1) is.
    pub safe_only: bool,
    /// What is worth another try.
    pub on: RetryOn,
    /// Statuses for `retriable_status_codes`.
    pub statuses: Vec<StatusCode>,
    /// Tries after the first.
    pub max_retries: u32,
    /// For each try. None: only the whole has a limit.
    pub per_try_timeout: Option<Duration>,
    /// The first pause is drawn from 0 to this, each further one from twice the range.
    pub backoff_base: Duration,
    /// The range grows no further.
    pub backoff_max: Duration,
}

impl Default for RetryPolicy {
    /// Where nobody says anything: a request that changes nothing is asked once more where the exchange broke off before any answer, as it
    /// does when an application ends with requests under way. RFC 9110 §9.2.2 leaves this to a proxy.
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

/// `retry_on`'s tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)] // each is the token of its name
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

/// Where the client is sent; parts that are None stay as they are.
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
    /// All of it, the query too where it holds one.
    Full(Box<str>),
    /// The matched prefix is replaced.
    Prefix(Box<str>),
}

/// An answer of the proxy itself.
#[derive(Debug, Clone)]
pub struct DirectResponse {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: bytes::Bytes,
}

/// Changes of headers: removals first, then what is set or added.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeaderChanges {
    /// Set or added, in order.
    pub set: Vec<HeaderChange>,
    /// Removed.
    pub remove: Vec<HeaderName>,
}

impl HeaderChanges {
    /// Whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.remove.is_empty()
    }
}

/// One header set or added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderChange {
    /// Its name.
    pub name: HeaderName,
    /// Its value.
    pub value: HeaderValue,
    /// True: beside what is there. False: in its place.
    pub append: bool,
}

impl RouteMatch {
    /// Every request whose path starts with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self {
            path: PathMatch::Prefix(prefix.into()),
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
        }
    }
}
