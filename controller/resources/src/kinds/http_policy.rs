//! `HTTPPolicy`: limits, headers, rewrites, compression and responses at gateways.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Duration, StringFormat, is_default, ordered,
    policy_target::{AttachedPolicy, PolicyTarget},
    route::http::{RouteRetry, session::SessionPersistence},
};

/// The largest integer that every JSON parser reads exactly.
const MAX_BYTES: u64 = (1 << 53) - 1;

/// Sets how gateways treat requests and responses. A request takes each field from the most
/// specific policy that has it: that of its rule, its route, its listener or its Gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct HttpPolicySpec {
    /// The Gateway, listener, route or rule to which the policy applies.
    pub target_ref: PolicyTarget,
    /// The largest request body. A larger one gets 413. `0` means no limit. Default: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = MAX_BYTES))]
    pub max_request_body_bytes: Option<u64>,
    /// The requests that one client address may have in flight at each proxy, including open
    /// streams and WebSockets. A further one gets 429. `0` means no limit. Default: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 1_000_000))]
    pub max_requests_per_client: Option<u32>,
    /// The longest wait for the backend's response after the request, and for each further part of
    /// it. `0s` means no timeout. Default: no timeout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_timeout: Option<Duration>,
    /// The longest wait for the backend to accept more of the request body. `0s` means no timeout.
    /// Default: no timeout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub send_timeout: Option<Duration>,
    /// Adds a random `X-Request-ID` to a request that has none. Default: `false`.
    #[serde(rename = "requestID", default, skip_serializing_if = "is_default")]
    pub request_id: Option<bool>,
    /// Sets `X-Real-IP` to the client's address. Default: `false`.
    #[serde(rename = "realIP", default, skip_serializing_if = "is_default")]
    pub real_ip: Option<bool>,
    /// Describes the client's certificate in `ssl-client-*` headers, and removes the client's own.
    /// `Names` sends the result of the verification, the subject and the issuer. `Certificate` adds
    /// the certificate. Default: `None`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub client_certificate_headers: Option<CertificateHeaders>,
    /// Replaces the path after authorization. Only for an HTTPRoute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rewrite: Option<RegexRewrite>,
    /// Compresses responses. `{}` enables it with the defaults. Default: off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compression: Option<Compression>,
    /// Replaces the content of error responses with pages from a Service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub error_pages: Option<ErrorPages>,
    /// Responds after authorization, in place of the rule's backends or redirect. Only for an
    /// HTTPRoute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response: Option<FixedResponse>,
    /// Responds to `OPTIONS`, and adds CORS headers to every response, as ingress-nginx does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cors: Option<CorsHeaders>,
    /// `IngressNginx` forwards paths as they are sent, sets `X-Scheme` and `X-Forwarded-Scheme`,
    /// and serves a host under any SNI. Only for an HTTPRoute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compatibility: Option<Compatibility>,
    /// The `retry` of a rule that has none, as the standard CRDs require. Only for a rule of an
    /// HTTPRoute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry: Option<RouteRetry>,
    /// The `sessionPersistence` of a rule that has none, as the standard CRDs require. Only for a
    /// rule of an HTTPRoute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub session_persistence: Option<SessionPersistence>,
}

/// Another proxy whose behaviour a route has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Compatibility {
    IngressNginx,
}

/// A response that the gateway sends by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct FixedResponse {
    /// The status.
    #[schemars(range(min = 200, max = 599))]
    pub status: u32,
    /// The URL of a redirect. It may have `$scheme`, `$host`, `$http_host`, `$request_uri`,
    /// `$escaped_request_uri`, `$uri`, `$is_args`, `$args`, and `$1` to `$9` for the groups of the
    /// rule's path match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub location: Option<String>,
    /// The content, of at most 4,096 bytes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub body: Option<String>,
    /// The media type of `body`. Default: `text/plain`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub content_type: Option<String>,
}

/// The values of the CORS headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct CorsHeaders {
    /// The origins, with any scheme. In `https://*.shop.example`, `*` is one label. `*` alone is
    /// sent literally, also for a request without `Origin`, so it never allows credentials.
    #[schemars(length(min = 1), extend("format" = StringFormat::HeaderValue))]
    pub allow_origins: Vec<String>,
    /// The methods.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub allow_methods: Vec<String>,
    /// The request headers.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub allow_headers: Vec<String>,
    /// The response headers that scripts may read.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub expose_headers: Vec<String>,
    /// Whether requests may have cookies. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_credentials: bool,
    /// The seconds for which a browser may cache a preflight's result. Default: the browser's own.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = i32::MAX))]
    pub max_age: u32,
}

impl AttachedPolicy for HttpPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        Some(&self.target_ref)
    }
}

impl HttpPolicySpec {
    /// Returns whether backends rely on the gateway to remove forged `ssl-client-*` headers.
    pub fn sends_certificate_headers(&self) -> bool {
        let headers = self.client_certificate_headers;
        headers.is_some_and(|it| it != CertificateHeaders::None)
    }

    /// Returns the Service port that has the error pages.
    pub fn error_backend(&self) -> Option<&ErrorBackend> {
        self.error_pages.as_ref()?.backend_ref.as_ref()
    }
}

/// The parts of a client's certificate that backends get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CertificateHeaders {
    None,
    Names,
    Certificate,
}

/// A path rewrite with capture groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RegexRewrite {
    /// An RE2 expression that is searched in the path. A path without a match stays unchanged.
    /// Default: the rule's path match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pattern: Option<String>,
    /// The whole new path, with `$1` to `$9` for the groups. It may have a query, which precedes
    /// the request's. A final `?` drops the request's query.
    pub substitution: String,
}

impl RegexRewrite {
    /// Returns the number after each `$` of the substitution, or `None` where it is not 1 to 9.
    pub fn groups(&self) -> impl Iterator<Item = Option<usize>> {
        let references = self.substitution.split('$').skip(1);
        references.map(|rest| rest.get(..1)?.parse().ok().filter(|group| *group > 0))
    }
}

/// The compression of responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Compression {
    /// The algorithms, in order of preference. `[]` turns compression off.
    /// Default: `Zstd`, `Brotli`, `Gzip`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub algorithms: Option<Vec<CompressionAlgorithm>>,
    /// Responses with a smaller `Content-Length` are not compressed. Default: `256`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = MAX_BYTES))]
    pub min_bytes: Option<u64>,
    /// The media types to compress, exact or with one trailing `*`. Default: common text formats,
    /// without `text/event-stream`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::ValuePattern))]
    pub content_types: Vec<String>,
}

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CompressionAlgorithm {
    Zstd,
    Brotli,
    Gzip,
}

/// The error responses whose content is replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ErrorPages {
    /// The statuses, from the backend or from the gateway. `[]` turns error pages off.
    #[schemars(inner(range(min = 400, max = 599)))]
    pub statuses: Vec<u32>,
    /// The Service that has the pages. Required unless `statuses` is empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend_ref: Option<ErrorBackend>,
}

/// A port of a Service in the policy's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ErrorBackend {
    /// The name of a Service in the policy's namespace.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The port of the Service.
    pub port: u16,
}
