//! `JWTPolicy`: request authentication with JSON Web Tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xds_api::jwt::MAX_CLAIM_DOTS;

use super::{
    Duration, LabelSelector, PortRef, StringFormat, WorkloadSelection, is_default, ordered,
    policy_target::{AttachedPolicy, PolicyTarget, RoutedBackends},
};

/// Bounds how long a key that the issuer has withdrawn stays valid.
pub const DEFAULT_REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// Requires a valid JSON Web Token in the requests to some workloads, or to a Gateway. The proxy
/// verifies the token before it applies authorization policies. Opaque connections to the targeted
/// ports are denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtPolicySpec {
    /// The Service, port, Gateway, listener, route or rule to which the policy applies. The
    /// backends' sidecars enforce the policy of a route that has a Service as its parent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_ref: Option<PolicyTarget>,
    /// Selects workloads by label. Mutually exclusive with `targetRef`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<LabelSelector>,
    /// Restricts the policy to these ports of the workloads, by number or by the name that each
    /// workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually
    /// exclusive with `targetRef`. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(min = 1))]
    pub ports: Vec<PortRef>,
    /// Whether the policy extends to the other backends to which routes send its traffic, such as a
    /// canary or a mirror. Default: `Enforce`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routed_backends: Option<RoutedBackends>,
    /// The issuers whose tokens are accepted.
    #[schemars(length(min = 1))]
    pub issuers: Vec<JwtIssuer>,
    /// Admits a request that has none of the headers and cookies of `tokenSources`. It has no
    /// claims. Any other request still needs a valid token. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub optional: bool,
    /// The requests that need no token. Any one entry must match. A valid token still provides its
    /// claims, and an invalid one is ignored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exempt: Vec<JwtExemption>,
    /// The claims to copy to request headers. A client cannot set these headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim_headers: Vec<ClaimHeader>,
    /// The headers and cookies that may hold the token. The first that a request has is verified,
    /// and the others are removed. Default: `Authorization: Bearer`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub token_sources: Vec<TokenSource>,
    /// Closes a WebSocket, an event stream or a gRPC stream when its token expires. Default:
    /// `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub close_streams_on_expiry: bool,
}

impl JwtPolicySpec {
    /// Returns whether this policy's verification gives `other` all that it specifies.
    pub fn verifies_for(&self, other: &Self) -> bool {
        let mut headers = other.claim_headers.iter();
        self.issuers == other.issuers
            && self.token_sources == other.token_sources
            && (self.close_streams_on_expiry || !other.close_streams_on_expiry)
            && headers.all(|it| self.claim_headers.contains(it))
    }
}

/// A place in a request that may hold the token. It needs either `header` or `cookie`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TokenSource {
    /// The name of a header.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub header: Option<String>,
    /// The text before the token in the header. Default: `"Bearer "` for `Authorization`, and else
    /// none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefix: Option<String>,
    /// The name of a cookie.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cookie: Option<String>,
}

impl TokenSource {
    /// Returns the header in lower case and the text before the token, unless this is a cookie.
    pub fn header_and_prefix(&self) -> Option<(String, &str)> {
        let header = self.header.as_ref()?.to_ascii_lowercase();
        let default = if header == "authorization" {
            "Bearer "
        } else {
            ""
        };
        Some((header, self.prefix.as_deref().unwrap_or(default)))
    }
}

impl AttachedPolicy for JwtPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        self.target_ref.as_ref()
    }

    fn selection(&self) -> WorkloadSelection<'_> {
        WorkloadSelection {
            selector: self.selector.as_ref(),
            ports: &self.ports,
        }
    }
}

/// An issuer of tokens. It needs exactly one of `jwks`, `jwksUrl` and `discoveryUrl`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtIssuer {
    /// The exact value of the `iss` claim.
    pub issuer: String,
    /// The accepted audiences. One of `audienceClaims` must contain one of them.
    #[schemars(length(min = 1))]
    pub audiences: Vec<String>,
    /// The top-level claims that name the audience, such as `client_id` for Amazon Cognito's access
    /// tokens. Default: `aud`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub audience_claims: Vec<String>,
    /// The accepted values of the token's `typ` header, such as `at+jwt`. Case and the prefix
    /// `application/` do not matter. Default: any, or no `typ`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub token_types: Vec<String>,
    /// The public keys, as the JSON text of a JWK Set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jwks: Option<String>,
    /// The URL of a JWK Set, which the leader fetches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jwks_url: Option<String>,
    /// The URL of an OpenID Connect discovery document, which usually ends in
    /// `/.well-known/openid-configuration`. The leader fetches its `jwks_uri`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub discovery_url: Option<String>,
    /// The time between two fetches of the keys, from 1s to 24h. Default: `5m`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refresh_interval: Option<Duration>,
}

impl JwtIssuer {
    /// Returns `tokenTypes` as complete media types in lower case (RFC 7515 §4.1.9).
    pub fn media_types(&self) -> Vec<String> {
        let complete = |name: &String| {
            let prefix = if name.contains('/') {
                ""
            } else {
                "application/"
            };
            format!("{prefix}{}", name.to_ascii_lowercase())
        };
        self.token_types.iter().map(complete).collect()
    }
}

/// Requests that need no authentication. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtExemption {
    /// HTTP methods. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub methods: Vec<String>,
    /// Request paths, exact or with one trailing `*`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub paths: Vec<String>,
    /// Request paths to exclude from this exemption. Only one entry of `exempt` may have them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub not_paths: Vec<String>,
}

/// A request header that holds a claim of the verified token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ClaimHeader {
    /// The name of a claim, with `.` for a nested one. A list or an object is copied as JSON in
    /// base64.
    pub claim: String,
    /// The name of the header. The header is absent if the claim is.
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub header: String,
}

/// A condition on one claim of a verified token. It needs `values`, `notValues` or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ClaimCondition {
    /// The name of a claim, with `.` for a nested one, as in `realm_access.roles`. `scope`, `scp`
    /// and `scopes` are split at spaces.
    pub name: String,
    /// Values of the claim or of one of its elements, exact or with one `*` at the start or the
    /// end. Default: any, or no claim.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: Vec<String>,
    /// Values to exclude. A request without a token matches only in a `Deny` policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_values: Vec<String>,
}

/// Returns whether a name presumably selects a member of an object. Dots in a URL or a URN do not.
pub fn is_nested_claim(name: &str) -> bool {
    (1..=MAX_CLAIM_DOTS).contains(&name.matches('.').count()) && !name.contains(['/', ':'])
}

/// The restrictions on the URLs from which the leader fetches keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtSettings {
    /// The URLs that the leader may fetch, exact or with one trailing `*` in the path. An `http`
    /// URL must be listed. Default: all `https` URLs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed_urls: Vec<String>,
    /// Exceptions to the rule that the leader never connects to a loopback, link-local or cloud
    /// metadata address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub allowed_networks: Vec<String>,
    /// The certificates of CAs or of self-signed servers, in PEM. They are trusted in addition to
    /// the system's roots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificates: Option<String>,
}
